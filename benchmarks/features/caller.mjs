// Calls the client of the npm package.
import { Client } from "namestore";
import { serve } from "./jobs.mjs";

const names = new Client(process.argv[2], { timeoutMs: 30_000 });
const database = "benchmark";

const features = {
  register: async (name, owner) => (await names.register(name, { owner })).owner === owner,
  lookup: async (name) => (await names.lookup(name)).owner,
  check: async (name) => (await names.check(name)).available,
  suggest: async (name) => (await names.suggest(name)).length,
  update: async (name, owner) => (await names.update(name, { owner, payload: "ZGFyaw==" })).payload !== "",
  rename: async (name, to, owner) => (await names.rename(name, to, { owner })).displayName === to,
  async release(name, owner) {
    await names.release(name, { owner }); // it throws unless it has released the name
    return true;
  },
  reserve: async (name, owner) => !!(await names.register(name, { owner, ttlMs: 3_600_000 })).expireTime,
  confirm: async (name, owner) => !(await names.confirm(name, { owner })).expireTime,
  register_all: async (pair, owner) => (await names.registerAll(pair, { owner })).length === 2,
  register_slug: async (title, owner) => (await names.registerSlug("post:", { title, owner })).owner === owner,
  async sign_up(name, owner) {
    await names.claims.claim(owner, { database, owner, names: [name] });
    return (await names.claims.settle(database, { committed: [owner] })).includes(owner);
  },
  check_many: async (some) => (await names.checkMany(some)).filter((result) => result.available).length,
  async list() {
    const owners = [];
    for await (const record of names.list("user:")) owners.push(record.owner);
    return owners;
  },
};

await serve(features, () => names.check("user:connects"));
