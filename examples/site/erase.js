// For staff: `node erase.js eu 17` deletes an account with its posts, and erases their past.
import pg from "pg";
import { connect } from "./names.js";

const [region, id] = process.argv.slice(2);
// PostgreSQL would also take 017, but an owner must be exact.
if (!/^[1-9]\d*$/.test(id)) throw new Error("give a region and an id, as in: node erase.js eu 17");

const names = connect(process.env);
const db = new pg.Pool({ database: region, allowExitOnIdle: true });
await db.query("DELETE FROM users WHERE id = $1", [id]);
await names.erase(`${region}.users.${id}`);
console.log("erased");
