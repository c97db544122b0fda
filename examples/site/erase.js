// For staff: `node erase.js ID` deletes an account with its posts, and erases their past.
import pg from "pg";
import { connect } from "./names.js";

const id = process.argv[2].toLowerCase(); // PostgreSQL takes capitals, but an owner must be exact
const names = connect(process.env);
await new pg.Pool({ allowExitOnIdle: true }).query("DELETE FROM users WHERE id = $1", [id]);
await names.erase(id);
console.log("erased");
