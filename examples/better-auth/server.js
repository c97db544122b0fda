// Serves the routes of better-auth, and settles the names that crashed servers left pending.

import { createServer } from "node:http";
import { toNodeHandler } from "better-auth/node";
import { auth, users } from "./auth.js";

const SWEEP_MS = 60_000;

setInterval(() => users.sweep().catch(console.error), SWEEP_MS);
createServer(toNodeHandler(auth)).listen(process.env.PORT, "127.0.0.1");
