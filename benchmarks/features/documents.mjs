// Writes a collection through MongoDB's driver. Without the URL of a node, it does so without namestore.
import { MongoClient } from "mongodb";
import { Client, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";
import { serve } from "./jobs.mjs";

const [mongoUrl, database, table, label, nodeUrl] = process.argv.slice(2);
const collection = new MongoClient(mongoUrl, { w: "majority" }).db(database).collection(table);
const withName = async (name) => ({ _id: (await collection.findOne({ name }))._id });

const plain = {
  insert_row: async (name) => (await collection.insertOne({ name })).acknowledged,
  rename_row: async (name, to) =>
    (await collection.updateOne(await withName(name), { $set: { name: to } })).modifiedCount === 1,
  delete_row: async (name) => (await collection.deleteOne(await withName(name))).deletedCount === 1,
};

async function withNamestore() {
  const client = new Client(nodeUrl, { timeoutMs: 30_000 });
  const unique = new UniqueNames({ client, store: mongodb(collection), database: label, fields: { name: label } });
  await unique.protect();
  return {
    insert_row: async (name) => (await unique.create({ name })).name === name,
    rename_row: async (name, to) => (await unique.set((await withName(name))._id, { name: to })).name === to,
    async delete_row(name) {
      await unique.delete((await withName(name))._id); // it throws unless it has deleted the document
      return true;
    },
  };
}

await serve(nodeUrl ? await withNamestore() : plain);
