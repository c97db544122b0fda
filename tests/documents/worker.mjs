// An application in JavaScript that takes jobs from workers.py. worker.py is its twin.

import { createInterface } from "node:readline";
import { Client, OutcomeUnknown, UniqueNames } from "namestore";

const settings = JSON.parse(process.argv[2]);
const { fields } = settings;
const client = new Client(settings.urls, { timeoutMs: 1000 * settings.timeout_seconds });
const { store, parse } = await connect();
const instances = new Map();
const replies = new Map();

async function connect() {
  if (settings.mongodb) {
    const { BSON, MongoClient } = await import("mongodb");
    const { mongodb } = await import("namestore/mongodb");
    const collection = new MongoClient(settings.mongodb).db().collection(settings.collection);
    const parse = (line) => BSON.EJSON.parse(line, { relaxed: false });
    return { store: mongodb(collection, { key: settings.key }), parse };
  }
  const { DynamoDB } = await import("@aws-sdk/client-dynamodb");
  const { dynamodb } = await import("namestore/dynamodb");
  return { store: dynamodb(new DynamoDB(), settings.dynamodb), parse: JSON.parse };
}

function usersOf(database) {
  if (!instances.has(database)) {
    instances.set(database, new UniqueNames({ client, store, database, fields }));
  }
  return instances.get(database);
}

async function run({ job, database, call, names, stepwise }, key) {
  const late = [];
  const say = (message) => console.log(JSON.stringify({ job, ...message }));
  const ask = (step) =>
    new Promise((resolve) => {
      replies.set(job, resolve);
      say({ step });
    });

  async function step(name, request, error) {
    const reply = await ask(name);
    if (reply === "delay") {
      late.push(request);
      throw error;
    }
    const result = await request();
    if (reply === "lose") throw error;
    return reply === "repeat" ? step(name, request, error) : result;
  }

  function stepping(target, methods, error) {
    const wrap = (name) => [name, (...args) => step(name, () => target[name](...args), error)];
    return { ...target, ...Object.fromEntries(methods.map(wrap)) };
  }

  const unknown = new OutcomeUnknown("no answer", { idempotencyKey: "" });
  const reset = Object.assign(new Error("no answer"), { name: "ConnectionError" });
  const users = stepwise
    ? new UniqueNames({
        client: { claims: stepping(client.claims, ["claim", "settle", "list"], unknown) },
        store: stepping(store, ["origin", "read", "insert", "update", "delete"], reset),
        database,
        fields,
      })
    : usersOf(database);
  const calls = {
    create: () => users.create({ ...key, ...names }),
    set: () => users.set(key, names),
    delete: () => users.delete(key),
    sweep: () => users.sweep({ graceMs: 0 }),
  };
  const outcome = await calls[call]().then(
    () => "done",
    (error) => `${error.name}: ${error.message}`,
  );
  if (stepwise) await ask("end");
  for (const request of late) await request().catch(() => {}); // its caller has left
  say({ outcome });
}

console.warn = () => {};
for await (const line of createInterface({ input: process.stdin })) {
  const message = JSON.parse(line);
  if (message.reply) replies.get(message.job)(message.reply);
  else run(message, parse(line).key);
}
process.exit();
