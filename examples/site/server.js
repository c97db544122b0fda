// `node server.js eu` serves one region. Its database has the same name. pg reads PGHOST and so on.
import { serve } from "@hono/node-server";
import pg from "pg";
import { connect } from "./names.js";
import { site } from "./site.js";

const regions = { eu: "http://127.0.0.1:8001", us: "http://127.0.0.1:8002" };
const region = process.argv[2];
if (!regions[region]) throw new Error("give a region, as in: node server.js eu");

// Without a listener, a restart of the database would end the process.
const db = new pg.Pool({ database: region }).on("error", console.error);
const { fetch } = site({ db, names: connect(process.env), region, regions });
const { hostname, port } = new URL(regions[region]);
serve({ fetch, hostname, port }, () => console.log(`${region} serves ${regions[region]}`));
