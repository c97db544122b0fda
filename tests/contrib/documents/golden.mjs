// The JavaScript half of test_golden.py. Arguments: a step, MongoDB's URL, and the registry's URL.

import mongoose from "mongoose";
import { Client, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";
import { uniqueNames } from "namestore/mongoose";

const [step, mongodbUrl, registryUrl] = process.argv.slice(2);
const client = new Client(registryUrl, { timeoutMs: 60_000, waitForSettle: true });
const page = { namespace: "page", scope: "tenant" };
const fields = { username: "user", "local.email": "email", page };
const options = { client, database: "eu", fields };

await mongoose.connect(mongodbUrl, { autoCreate: false, autoIndex: false });
const collection = mongoose.connection.db.collection("users");
const store = mongodb(collection);
const users = new UniqueNames({ ...options, store });
const schema = new mongoose.Schema({
  _id: mongoose.Schema.Types.Mixed,
  username: String,
  local: { email: String },
  tenant: String,
  page: String,
  country: String,
});
const User = mongoose.model("User", schema.plugin(uniqueNames, options), "users");

function account(_id, username) {
  const local = { email: `${username}@example.org` };
  return { _id, username, local, tenant: "acme", page: username, country: "NO" };
}

/** Begins a change, which stops for ever after `write`, as if its process had died. */
function dying(change, write) {
  return new Promise((died, failed) => {
    const die = (...given) => new Promise(() => write(...given).then(died, failed));
    change({ write: die }).catch(failed);
  });
}

async function write() {
  const { ObjectId, UUID } = mongoose.mongo;
  await User.create(account(new ObjectId(), "mongoose-first"));
  await User.updateOne({ username: "mongoose-first" }, { username: "mongoose-kept" });
  await users.create(account(new ObjectId(), "js-kept"));
  const written = await users.create(account("js/1", "js-before"));
  await dying((how) => users.set(written, { username: "js-written" }, how), store.update);
  const unwritten = await users.create(account(18, "js-stays"));
  await dying((how) => users.set(unwritten, { username: "js-unwritten" }, how), async () => {});
  const deleted = await users.create(account(new UUID(), "js-deleted"));
  await dying((how) => users.delete(deleted, how), store.delete);
}

/** Calls a function with the `_id` of each document, and new names for it. */
async function forEach(change) {
  for (const { _id, username } of await collection.find().toArray()) {
    const name = `${username}-2`;
    await change(_id, { username: name, "local.email": `${name}@example.org`, tenant: "zenith" });
  }
}

async function sweep(names) {
  const { committed, rolledBack, open } = await names.sweep({ graceMs: 0 });
  console.log(JSON.stringify([committed, rolledBack, open]));
}

await {
  write,
  // It knows only one of the protected fields, like a program for another kind of documents.
  "javascript protect": () =>
    new UniqueNames({ ...options, store, fields: { username: "user" } }).protect(),
  "javascript sweep": () => sweep(users),
  "javascript create": () => users.create(account("new", "new")),
  "javascript rename": () => forEach((_id, names) => users.set(_id, names)),
  "javascript delete": () => forEach((_id) => users.delete(_id)),
  "mongoose sweep": () => sweep(User.names()),
  "mongoose create": () => User.create(account("new", "new")),
  "mongoose rename": () => forEach((_id, names) => User.updateOne({ _id }, names)),
  "mongoose delete": () => forEach((_id) => User.deleteOne({ _id })),
}[step]();
process.exit();
