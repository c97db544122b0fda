// A region of the forum in JavaScript. It answers calls as lines of JSON: see regions.py.

import { createInterface } from "node:readline";
import { MongoClient } from "mongodb";
import { Client, NameRefused, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";

const [node, url, name, database] = process.argv.slice(2);
const collection = new MongoClient(url).db().collection(name);
const client = new Client(node, { timeoutMs: 60_000 });
const users = new UniqueNames({ client, store: mongodb(collection), database, fields: { name: "user" } });

const region = {
  fill: (old) => collection.insertMany(Object.entries(old).map(([_id, name]) => ({ _id, name }))),
  adopt: () => users.reconcile({ fix: true }),
  sign_up: (_id, name) =>
    users.create({ _id, name }).catch((error) => (error instanceof NameRefused ? false : Promise.reject(error))),
  rename: (key, name) => users.set(key, { name }),
  delete: (key) => users.delete(key),
  leave_and_return: (key, name) => users.set(key, { name: null }).then(() => users.set(key, { name })),
  log_in: async (name, password) => (await users.find({ name }))?._id === password,
  users: async () => Object.fromEntries((await collection.find().toArray()).map((each) => [each._id, each.name])),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [method, ...given] = JSON.parse(line);
  console.log(JSON.stringify((await region[method](...given)) ?? null));
}
process.exit();
