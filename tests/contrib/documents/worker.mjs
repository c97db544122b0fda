// An application in JavaScript that takes jobs from workers.py. worker.py is its twin.
// With the argument "mongoose", it signs up, renames and deletes through the plugin.

import { createInterface } from "node:readline";
import { Client, DocumentExists, DocumentMissing, OutcomeUnknown, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";

const usesMongoose = process.argv[2] === "mongoose";
// Mongoose can bring another major version of the driver, which refuses the ids of this one.
const { BSON, MongoClient } = usesMongoose ? (await import("mongoose")).mongo : await import("mongodb");
const settings = JSON.parse(process.argv.at(-1));
const { fields } = settings;
const client = new Client(settings.urls, { timeoutMs: 1000 * settings.timeout_seconds });
const shared = new MongoClient(settings.mongodb).db().collection(settings.collection);
const store = mongodb(shared, { key: settings.key });
const throughPlugin = usesMongoose && (await connectMongoose());
const instances = new Map();
const replies = new Map();

/** Returns a function that makes the calls of one job, whose driver asks before each request. */
async function connectMongoose() {
  const { default: mongoose } = await import("mongoose");
  const { uniqueNames } = await import("namestore/mongoose");
  await mongoose.connect(settings.mongodb, { autoCreate: false, autoIndex: false });
  const { db } = mongoose.connection;

  return (database, claims, step) => {
    function collection(name) {
      const [real, stepping] = [db.collection(name), db.collection(name)];
      if (name === "namestore_state") return real; // storing the fields is no step of a change
      const steps = { findOne: "read", deleteMany: "lock", updateOne: "update", deleteOne: "delete" };
      for (const [method, what] of Object.entries(steps)) {
        stepping[method] = (...args) => step(what, () => real[method](...args));
      }
      stepping.insertOne = (document, options) => {
        const { session } = options;
        const commit = session.commitTransaction.bind(session);
        session.commitTransaction = () => step("commit", commit);
        return step("add", () => real.insertOne(document, options));
      };
      stepping.find = (...args) => ({ toArray: () => step("read", () => real.find(...args).toArray()) });
      return Object.defineProperty(stepping, "db", { value: connection.db }); // for the locks
    }
    const connection = mongoose.connection.useDb(db.databaseName);
    connection.db = Object.assign(Object.create(db), { collection });
    const schema = new mongoose.Schema({ tenant: String, username: String, email: String });
    schema.plugin(uniqueNames, { client: unbound(claims), database, fields, key: settings.key });
    const User = connection.model("User", schema, settings.collection);
    const one = (count) => count || Promise.reject(new DocumentMissing("no document matches"));
    const refusal = (error) => Promise.reject(Object.values(error.errors ?? {})[0]?.reason ?? error);
    const duplicate = (error) =>
      Promise.reject(/^E11000.*exists already/.test(error.message) ? new DocumentExists("") : error);
    return {
      create: (document) => User.create(document).catch(refusal).catch(duplicate),
      set: (key, names) => User.updateOne(key, names).then((r) => one(r.matchedCount), refusal),
      delete: (key) => User.deleteOne(key).then((result) => one(result.deletedCount)),
    };
  };
}

/** Returns a client that reports nothing, so that many labels can share a collection. */
function unbound(claims) {
  // Healing could hide a fault, and a sweep does not heal while the registry is closed.
  const report = async () => ({ replaced: [], isClosed: true });
  return { claims, databases: { report }, policy: async () => null };
}

function usersOf(database) {
  if (!instances.has(database)) {
    instances.set(database, forTenant(database, store, client.claims));
  }
  return instances.get(database);
}

/** Many tenants share the collection, so each declares no fields. */
function forTenant(database, store, claims) {
  return new UniqueNames({ client: unbound(claims), store, database, fields });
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
  const claims = stepping(client.claims, ["settle", "list"], unknown);
  claims.claimAll = (...args) => step("claim", () => client.claims.claimAll(...args), unknown);
  // The test chooses its moment: the fault "delay" sends it after the sign-up's answer.
  claims.settleSoon = (label, committed, identity) => claims.settle(label, { committed, identity });
  const stepped = stepping(store, ["origin", "read", "update", "delete"], reset);
  const { transactions } = store;
  stepped.insert = (document, guarded, lock) =>
    step(lock ? "add" : "insert", () => store.insert(document, guarded, lock), reset);
  stepped.transactions = {
    ...transactions,
    hasEnded: (id) => step("try the lock", () => transactions.hasEnded(id), reset),
    async lock(ids) {
      const lock = await step("lock", () => transactions.lock(ids), reset);
      let commit; // it ends the session, so only the driver can repeat it
      return { ...lock, commit: () => step("commit", () => (commit ??= lock.commit()), reset) };
    },
  };
  let users;
  if (!stepwise) users = usersOf(database);
  else if (throughPlugin) users = throughPlugin(database, claims, (...two) => step(...two, reset));
  else users = forTenant(database, stepped, claims);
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
  else run(message, BSON.EJSON.parse(line, { relaxed: false }).key);
}
process.exit();
