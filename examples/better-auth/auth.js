// better-auth for one region. Usernames and email addresses are unique across all regions.

import { betterAuth } from "better-auth";
import { username } from "better-auth/plugins";
import { MongoClient, ObjectId } from "mongodb";
import { Client, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";
import { withUniqueNames } from "./unique-names.js";

const { REGION, PORT, MONGODB_URL, NAMESTORE_URLS } = process.env;

export const mongo = new MongoClient(MONGODB_URL);
const db = mongo.db(`auth_${REGION}`);
const fields = { username: "user", email: "email" };

if (!(await db.listCollections({ name: "user" }).hasNext())) await db.createCollection("user");

export const users = new UniqueNames({
  client: new Client(NAMESTORE_URLS.split(",")),
  store: mongodb(db.collection("user")),
  database: `${REGION}-users`,
  fields,
});
await users.protect();

export const auth = betterAuth({
  baseURL: `http://127.0.0.1:${PORT}`,
  database: withUniqueNames(db, {
    users,
    fields: Object.keys(fields),
    keyOf: (id) => new ObjectId(id),
  }),
  emailAndPassword: { enabled: true },
  plugins: [username({ displayUsername: false })],
  user: {
    changeEmail: { enabled: true, updateEmailWithoutVerification: true },
    deleteUser: { enabled: true },
  },
});
