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
    instances.set(database, forTenant(database, store, client.claims));
  }
  return instances.get(database);
}

/** Many tenants share the collection. So each has no binding, and sees only its own sign-ups. */
function forTenant(database, shared, claims) {
  async function* unfinished(wanted) {
    for await (const each of shared.unfinished?.(wanted) ?? []) {
      if (each.tenant.startsWith(database)) yield each;
    }
  }
  const nothing = async () => null;
  const client = { claims, lookup: nothing, register: nothing, policy: nothing };
  return new UniqueNames({ client, store: { ...shared, unfinished }, database, fields });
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
    ? forTenant(
        database,
        stepping(store, ["origin", "read", "insert", "update", "delete"], reset),
        stepping(client.claims, ["claim", "settle", "list"], unknown),
      )
    : usersOf(database);
  const calls = {
    create: () => users.create({ ...key, ...names }),
    set: () => users.set(key, names),
    delete: () => users.delete(key),
    sweep: () => users.sweep({ graceMs: 0 }),
    protect: () => users.protect(),
    unprotect: () => users.unprotect(),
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
