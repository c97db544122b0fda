// Sweeps once, and prints how that has ended. Arguments: the registry's URL, MongoDB's, a collection.

import { MongoClient } from "mongodb";
import { Client, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";

const [registryUrl, mongodbUrl, collection] = process.argv.slice(2);
const mongo = new MongoClient(mongodbUrl);
const users = new UniqueNames({
  client: new Client(registryUrl, { timeoutMs: 60_000 }),
  store: mongodb(mongo.db().collection(collection)),
  database: "eu",
  fields: { username: "user" },
});
console.log(await users.sweep().then(() => "passes", (error) => error.name));
await mongo.close();
