// The plugin, with real Mongoose, MongoDB and a node. tests/contrib/javascript/test_mongoose.py runs this.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import mongoose from "mongoose";
import mongooseDelete from "mongoose-delete";
import { Client, slug } from "namestore";
import { uniqueNames } from "namestore/mongoose";
import { TestRegistry } from "namestore/testing";
import passportLocalMongoose from "passport-local-mongoose";
import { putPolicies, thrown, unique } from "./support.mjs";

const { Schema } = mongoose;
const { MONGODB_URL, NAMESTORE_URLS } = process.env;
const POLICIES = {
  user: { preset: "username" },
  email: { preset: "email" },
  post: { preset: "slug" },
  page: { preset: "slug", scoped: true },
};
await putPolicies(NAMESTORE_URLS, POLICIES);
const connection = mongoose.createConnection(MONGODB_URL, { dbName: unique("d") });
after(() => connection.close());
const node = new Client(NAMESTORE_URLS, { timeoutMs: 60_000 });
const TAKEN = "This name is already taken.";

// Each runs once: before the next claim is sent, and before its answer arrives.
let beforeClaim;
let afterClaim;
const client = new Client(NAMESTORE_URLS, {
  timeoutMs: 60_000,
  waitForSettle: true, // so that the tests can look at the registry at once
  async fetch(url, init) {
    if (init.method !== "PUT" || !url.includes("/claims/")) return fetch(url, init);
    const [earlier, later] = [beforeClaim, afterClaim];
    beforeClaim = afterClaim = undefined;
    await earlier?.();
    return fetch(url, init).finally(later);
  },
});

function schemaOf(definition, fields = { username: "user" }, { plugin, ...options } = {}) {
  const given = { client, database: unique("d"), fields, ...plugin };
  return new Schema(definition, options).plugin(uniqueNames, given);
}

/** Returns a model with a new, protected collection. */
async function modelOf(schema) {
  const model = connection.model(unique("M"), schema);
  await model.init();
  await model.names().protect();
  return model;
}

const raw = (model) => connection.db.collection(model.collection.name);
const name = () => unique("u");

/** Asserts which names are held for good. All others are free. */
async function held(expected, namespace = "user") {
  for (const [localPart, isHeld] of Object.entries(expected)) {
    const record = await node.lookup(`${namespace}:${localPart}`);
    assert.equal(record && !record.pending, isHeld || null, localPart);
  }
}

async function refusedAt(call, path, kind = "TAKEN") {
  const error = await call.then(assert.fail, (error) => error);
  assert.ok(error instanceof mongoose.Error.ValidationError, error);
  assert.deepEqual([Object.keys(error.errors), error.errors[path].kind], [[path], kind]);
  return error;
}

const userSchema = schemaOf(
  {
    username: { type: String, required: true, unique: true, trim: true },
    email: { type: String, lowercase: true, unique: true, sparse: true },
    password: String,
    age: { type: Number, min: 13 },
    phone: { type: String, unique: true, sparse: true },
    visits: { type: Number, default: 0 },
    tags: [String],
  },
  { username: "user", email: "email" },
  { timestamps: true },
);
userSchema.pre("save", function () {
  if (this.isModified("password")) this.password = `hash of ${this.password}`;
});
const User = await modelOf(userSchema);
const Other = await modelOf(schemaOf({ username: String }));

test("a sign-up runs setters, hooks, validators and timestamps", async () => {
  const username = name();
  await thrown(User.create({ username, age: 3 }), "ValidationError");
  await thrown(User.create({ age: 30 }), "ValidationError");
  const email = `${username}@example.org`;
  const given = { username: ` ${username} `, email: email.toUpperCase(), password: "x" };
  const { id } = await User.create(given);
  const { _id, createdAt, updatedAt, ...rest } = await User.findById(id).lean();
  assert.deepEqual(rest, { username, email, password: "hash of x", visits: 0, tags: [], __v: 0 });
  assert.ok(createdAt && updatedAt);
  assert.equal((await node.lookup(`user:${username}`)).owner, `oid:${id}`);
});

test("a refusal is a ValidationError at its field, and the document can be saved again", async () => {
  const [username, free] = [name(), name()];
  const holder = await Other.create({ username });
  const user = new User({ username: username.toUpperCase() });
  const error = await refusedAt(user.save(), "username");
  assert.equal(JSON.parse(JSON.stringify(error)).errors.username.message, TAKEN);
  assert.doesNotMatch(JSON.stringify(error), new RegExp(holder.id));
  assert.equal(await raw(User).findOne({ _id: user._id }), null);
  await user.set({ username: free }).save();

  await refusedAt(user.set({ username, age: 20 }).save(), "username");
  await refusedAt(
    User.updateOne({ _id: user }, { email: "no", age: 21 }),
    "email",
    "INVALID_BY_POLICY",
  );
  await refusedAt(User.findByIdAndUpdate(user, { username, age: 22 }), "username");
  assert.equal((await User.findById(user)).age, undefined);
  await user.set({ username: free }).save();
  assert.equal((await User.findById(user)).age, 20);
});

test("each way to rename takes the new name, frees the old one, and returns what it usually does", async () => {
  const [first, second, third, fourth] = [name(), name(), name(), name()];
  const user = await User.create({ username: first, email: `${first}@example.org` });
  user.tags.push("a");
  await user.set({ username: second, email: undefined }).save();
  const update = { username: third, $inc: { visits: 1 }, $set: { "tags.$": "b" } };
  const result = await User.updateOne({ username: second, tags: "a" }, update);
  assert.deepEqual([result.matchedCount, result.modifiedCount], [1, 1]);
  const before = await User.findByIdAndUpdate(user, { username: fourth }).lean();
  assert.deepEqual([before.username, before.visits, before.tags], [third, 1, ["b"]]);
  assert.ok(!("email" in before || "namestore_copy" in before));
  await held({ [first]: false, [second]: false, [third]: false, [fourth]: true });
  await held({ [`${first}@example.org`]: false }, "email");

  const options = { returnDocument: "after", includeResultMetadata: true };
  const rename = (filter) => User.findOneAndUpdate(filter, { username: first }, options);
  assert.equal((await rename({ username: second })).value, null);
  assert.equal((await User.updateOne({ username: second }, { username: first })).matchedCount, 0);
  await User.findByIdAndUpdate(user, { username: first }, { explain: true });
  await held({ [first]: false });
  assert.equal((await rename({ username: fourth })).value.username, first);
});

test("a rename and the other fields are one write", async () => {
  const [old, next, phone] = [name(), name(), name()];
  await User.create({ username: name(), phone });
  const user = await User.create({ username: old });
  await assert.rejects(user.set({ username: next, phone }).save(), { code: 11000 });
  assert.equal((await User.findById(user)).username, old);
  await held({ [old]: true, [next]: false });
});

test("a write whose filter stops matching during its claim changes nothing", async () => {
  const [old, next] = [name(), name()];
  const { _id } = await User.create({ username: old });
  beforeClaim = () => User.updateOne({ _id }, { visits: 1 });
  assert.equal((await User.updateOne({ _id, visits: 0 }, { username: next })).matchedCount, 0);
  beforeClaim = () => User.updateOne({ _id }, { visits: 2 });
  assert.equal((await User.deleteMany({ _id, visits: 1 })).deletedCount, 0);
  beforeClaim = () => User.updateOne({ _id }, { visits: 3 });
  const options = { includeResultMetadata: true };
  const found = await User.findOneAndUpdate({ _id, visits: 2 }, { username: next }, options);
  assert.equal(found.value, null);
  await held({ [old]: true, [next]: false });
});

test("a rename that meets another is repeated, and its operators are applied once", async () => {
  const [old, other, next] = [name(), name(), name()];
  const { _id } = await User.create({ username: old });
  beforeClaim = () => User.updateOne({ _id }, { username: other });
  await User.updateOne({ _id }, { username: next, $inc: { visits: 1 } });
  assert.equal((await User.findById(_id)).visits, 1);
  await held({ [old]: false, [other]: false, [next]: true });
});

test("a stale document keeps the new name, and optimistic concurrency refuses its rename", async () => {
  const Strict = await modelOf(
    schemaOf({ username: String }, undefined, { optimisticConcurrency: true }),
  );
  const [next, late] = [name(), name()];
  const stale = await Strict.create({ username: name() });
  await (await Strict.findById(stale)).set({ username: next }).save();
  await thrown(stale.set({ username: late }).save(), "VersionError");
  await held({ [next]: true, [late]: false });

  const user = await User.create({ username: name() });
  await User.updateOne({ _id: user }, { username: late });
  await user.set({ age: 30 }).save();
  assert.equal((await User.findById(user)).username, late);
});

test("a collation does not lead a write to another key", async () => {
  const Keyed = await modelOf(schemaOf({ _id: String, username: String, rank: Number }));
  await raw(Keyed).insertMany([
    { _id: "ann", rank: 2 },
    { _id: "ANN", rank: 1 },
  ]);
  const [username, collation] = [name(), { locale: "en", strength: 2 }];
  beforeClaim = () => raw(Keyed).updateOne({ _id: "ann" }, { $set: { rank: 0 } });
  const options = { collation, sort: { rank: 1 }, returnDocument: "after" };
  const { _id } = await Keyed.findOneAndUpdate({}, { username }, options);
  assert.equal((await node.lookup(`user:${username}`)).owner, _id);
});

test("each way to delete frees the names", async () => {
  const all = [name(), name(), name(), name(), name()];
  const [a, b, c] = await User.create(all.map((username) => ({ username })));
  assert.equal((await a.deleteOne()).deletedCount, 1);
  assert.equal((await User.deleteOne({ _id: a })).deletedCount, 0);
  assert.equal((await User.findByIdAndDelete(b)).username, b.username);
  assert.equal(await User.findByIdAndDelete(b), null);
  const rest = { username: { $in: all }, _id: { $ne: c } };
  assert.equal((await User.deleteMany(rest)).deletedCount, 2);
  await held(Object.fromEntries(all.map((each) => [each, each === c.username])));
});

test("what cannot be safe is refused, also without protect", async () => {
  const Open = connection.model(
    unique("M"),
    schemaOf({ username: String, bio: String, region: String }, undefined, {
      plugin: { key: ["region", "_id"] },
    }),
  );
  const user = await Open.create({ username: name(), region: "eu" });
  const before = await raw(Open).find().toArray();
  const [filter, update] = [{ _id: user._id }, { username: "other" }];
  const pipeline = (stage) => Open.updateOne(filter, [stage], { updatePipeline: true });
  const inTransaction = (work) => connection.transaction((session) => work({ session }));
  const calls = [
    [/updateMany cannot change username/, () => Open.updateMany({}, update)],
    [
      /upsert/,
      () => Open.updateOne(update, { $setOnInsert: { namestore_stamp: "" } }, { upsert: true }),
    ],
    [/hooks/, () => Open.names().create({ ...update, region: "eu" })],
    [/replaceOne/, () => Open.replaceOne(filter, update)],
    [/findOneAndReplace/, () => Open.findOneAndReplace(filter, update)],
    [
      /updateMany/,
      () => Open.bulkWrite([{ deleteOne: { filter } }, { updateMany: { filter, update } }]),
    ],
    [/replaceOne/, () => Open.bulkWrite([{ replaceOne: { filter, replacement: update } }])],
    [/\$rename/, () => Open.updateOne(filter, { $rename: { bio: "username" } })],
    [/\$max/, () => Open.updateOne(filter, { $max: update })],
    [/pipeline/, () => pipeline({ $set: { username: "$bio" } })],
    [/pipeline/, () => pipeline({ $unset: "username" })],
    [/\$project/, () => pipeline({ $project: { bio: 1 } })],
    [/namestore_stamp/, () => Open.updateOne(filter, { namestore_stamp: "" })],
    [/write region/, () => Open.updateOne(filter, { region: "us" })],
    [/transaction/, () => inTransaction((options) => Open.insertMany([update], options))],
    [
      /transaction/,
      () =>
        inTransaction((options) =>
          Open.updateOne(update, { bio: "x" }, { ...options, upsert: true }),
        ),
    ],
    [/transaction/, () => inTransaction((options) => new Open(update).save(options))],
    [/transaction/, () => inTransaction((options) => Open.updateOne(filter, update, options))],
    [/transaction/, () => inTransaction((options) => Open.deleteOne(filter, options))],
    [/transaction/, () => inTransaction((options) => Open.deleteMany({ bio: "?" }, options))],
  ];
  for (const [message, call] of calls) await thrown(call(), "InvalidRequest", { message });
  assert.deepEqual(await raw(Open).find().toArray(), before);

  await Open.updateMany({}, { bio: "a" });
  await pipeline({ $set: { bio: { $concat: ["$bio", "b"] } } });
  assert.equal((await Open.findOne()).bio, "ab");
  await Open.bulkSave([user.set({ bio: "c" })]);
  await inTransaction((options) => Open.updateOne({ bio: "c" }, { bio: "d" }, options));
  assert.equal((await Open.findOne()).bio, "d");
});

test("an update with an unchanged name needs no registry", async () => {
  let isDown = false;
  const fails = (...given) => (isDown ? Promise.reject(new Error("down")) : fetch(...given));
  const flaky = new Client(NAMESTORE_URLS, { fetch: fails, timeoutMs: 60_000 });
  const Member = await modelOf(
    schemaOf({ username: String, bio: String }, undefined, { plugin: { client: flaky } }),
  );
  const { _id, username } = await Member.create({ username: name() });
  isDown = true;
  await Member.updateOne({ _id }, { username, bio: "x" });
  assert.equal((await Member.findById(_id)).bio, "x");
});

for (const kind of ["nested", "subdocument"]) {
  test(`a name is changed through its parent: ${kind}`, async () => {
    const inner = { email: String, hash: String, slug: String };
    const local = kind === "nested" ? inner : new Schema(inner);
    const fields = { "local.email": "email", "local.slug": slug("post") };
    const Member = await modelOf(schemaOf({ local }, fields));
    const [a, b, c] = [name(), name(), name()].map((each) => `${each}@example.org`);
    const user = await Member.create({ local: { email: a, hash: "1" } });
    assert.deepEqual([user.local.slug.length, user.modifiedPaths()], [7, []]);
    await refusedAt(Member.create({ local: { email: a } }), "local.email");
    await user.set({ local: { email: b, hash: "2", slug: "" } }).save();
    assert.deepEqual([user.local.slug.length, user.modifiedPaths()], [7, []]);
    assert.equal((await Member.findOne()).local.slug, user.local.slug);
    await Member.updateOne({}, { local: { email: b, hash: "3" } });
    const { email, hash } = (await Member.findOne()).local;
    assert.deepEqual([email, hash], [b, "3"]);
    await held({ [a]: false, [b]: true }, "email");
    await Member.updateOne({}, { local: { email: "", hash: "4" } });
    await Member.updateOne({}, { local: { email: "", hash: "5" } });
    await user.set("local.email", c).save();
    await held({ [b]: false, [c]: true }, "email");
    await Member.updateOne({}, { $unset: { local: 1 } });
    await held({ [c]: false }, "email");
  });
}

test("a slug is generated, and the document and its hooks have it", async () => {
  const schema = new Schema({ title: String, slug: { type: String, required: true } });
  const seen = [];
  schema.post("save", (post) => void seen.push(post.slug));
  const fields = { slug: slug("post", { populateFrom: "title" }) };
  const Post = await modelOf(schema.plugin(uniqueNames, { client, database: unique(), fields }));
  const [title, next] = [name(), name()];
  await Post.create({ title });
  const post = await Post.create({ title });
  await post.set({ title: next }).save();
  await post.set({ title: `${next} b`, slug: "" }).save();
  assert.deepEqual(seen, [title, `${title}-2`, `${title}-2`, `${next}-b`]);
  assert.deepEqual([post.isModified(), (await Post.findById(post)).title], [false, `${next} b`]);
  await refusedAt(post.set({ slug: null }).save(), "slug", "required");
});

test("a name moves with its scope, in documents whose keys are UUIDs", async () => {
  const _id = { type: Schema.Types.UUID, default: () => crypto.randomUUID() };
  const definition = { _id, site: Schema.Types.ObjectId, slug: { type: String, immutable: true } };
  const Page = await modelOf(schemaOf(definition, { slug: slug("page", { scope: "site" }) }));
  const [a, b, c] = [1, 2, 3].map(() => new mongoose.Types.ObjectId());
  const [page] = await Page.create([a, b].map((site) => ({ site, slug: "home" })));
  await refusedAt(page.set({ site: b }).save(), "slug");
  await page.set({ site: c }).save();
  await held({ [`${a}/home`]: false, [`${c}/home`]: true }, "page");
  await thrown(Page.updateMany({}, { site: a }), "InvalidRequest");
  assert.match((await Page.create({ site: a })).slug, /^[0-9a-f]{7}$/);
});

test("passport-local-mongoose signs up and logs in", async () => {
  const plugin = passportLocalMongoose.default ?? passportLocalMongoose;
  const Account = await modelOf(schemaOf({}).plugin(plugin, { iterations: 1 }));
  const username = name();
  await Promise.all(
    [username, name(), name()].map((each) => Account.register({ username: each }, "pw")),
  );
  await refusedAt(Account.register({ username: username.toUpperCase() }, "pw"), "username");
  const { user } = await Account.authenticate()(username, "pw");
  await user.changePassword("pw", "new");
  assert.equal((await Account.authenticate()(username, "pw")).user, false);
  assert.equal((await Account.authenticate()(username, "new")).user.username, username);
});

test("with mongoose-delete, a document keeps its name until it is really deleted", async () => {
  const schema = schemaOf({ username: String }).plugin(mongooseDelete, { overrideMethods: "all" });
  const Member = await modelOf(schema);
  const username = name();
  const user = await Member.create({ username });
  await user.delete();
  await Member.restore({ username });
  assert.equal((await Member.aggregate([{ $match: { username } }])).length, 1);
  await Member.delete({ username });
  assert.equal(await Member.findOne({ username }), null);
  await refusedAt(Member.create({ username }), "username");
  await Member.deleteMany({ deleted: true });
  await held({ [username]: false });
});

test("discriminators, and schemas that are cloned or merged, keep the plugin", async () => {
  const { username } = await Other.create({ username: name() });
  const base = () => schemaOf({ username: String });
  const models = [
    User.discriminator("Admin", new Schema({ level: Number })),
    connection.model(unique("M"), base().clone()),
    connection.model(unique("M"), new Schema({ bio: String }).add(base())),
  ];
  for (const model of models) await refusedAt(model.create({ username }), "username");
  const Merged = connection.model(unique("M"), new Schema({}).add(base()));
  await thrown(Merged.updateMany({}, { username }), "InvalidRequest");
});

test("a mistake in the options is refused", async () => {
  const modelWith = (...given) => connection.model(unique("M"), schemaOf(...given));
  const wrong = (call, message) => assert.throws(call, { name: "ConfigError", message });
  wrong(() => modelWith({ username: String }, { usernme: "user" }), /usernme must be a field/);
  wrong(() => modelWith({ username: [String] }), /type String/);
  wrong(() => modelWith({ a: String }, { a: slug("post", { populateFrom: "titel" }) }), /titel/);
  wrong(() => schemaOf({}, undefined, { plugin: { databse: "a" } }), /databse/);
  wrong(() => schemaOf({}).plugin(uniqueNames, { fields: { a: "a" } }), /already/);
  const collection = Other.collection.name;
  wrong(() => modelWith({ username: String }, undefined, { collection }), /two models/);
  const Parent = connection.model(
    unique("M"),
    new Schema({ child: schemaOf({ username: String }) }),
  );
  await thrown(Parent.create({ child: { username: "a" } }), "ValidationError", {
    message: /subdocument/,
  });
});

test("calls wait for the connection, and go on after it has been opened again", async (t) => {
  const [late, dbName] = [mongoose.createConnection(), unique("d")];
  t.after(() => late.close());
  const plugin = { client: new TestRegistry(POLICIES) };
  const Member = late.model(
    "Member",
    schemaOf({ username: String, bio: String }, undefined, { plugin }),
  );
  const calls = [
    Member.create({ username: "alice" }),
    Member.names().protect(),
    Member.find({ bio: "?" }).exec(),
    Member.aggregate([{ $match: { bio: "?" } }]).exec(),
    Member.updateOne({ bio: "?" }, { bio: "x" }).exec(),
    Member.deleteOne({ bio: "?" }).exec(),
  ];
  await new Promise(setImmediate);
  await Promise.all([...calls, late.openUri(MONGODB_URL, { dbName })]);
  await late.close();
  await late.openUri(MONGODB_URL, { dbName });
  await refusedAt(Member.create({ username: "Alice" }), "username");
  await Member.updateOne({}, { username: "alina" });
  assert.equal((await Member.names().find({ username: "ALINA" })).username, "alina");
});

test("find returns what the query of its own model does, and no write returns more", async () => {
  const schema = schemaOf(
    { username: String, password: { type: String, select: false }, token: String, gone: Boolean },
    undefined,
    { toJSON: { transform: (_, { token, ...shown }) => shown } },
  );
  schema.pre("findOne", function () {
    this.where({ gone: { $ne: true } });
  });
  const Member = await modelOf(schema);
  const Staff = Member.discriminator(unique("M"), new Schema({}));
  const [username, renamed, upserted] = [name(), name(), name()];
  const secrets = { password: "secret", token: "secret" };
  await Member.create({ username, ...secrets });

  const found = await Member.names().find({ username: username.toUpperCase() });
  assert.deepEqual(found.toObject(), (await Member.findOne({ username })).toObject());
  assert.equal(await Staff.names().find({ username }), null);
  const results = [
    found,
    await Member.names().set(found, { username: renamed }),
    await Member.findOneAndUpdate({ username: renamed }, { username }),
    await Member.findOneAndUpdate({ username: upserted }, secrets, {
      upsert: true,
      returnDocument: "after",
    }),
    await Member.findOneAndDelete({ username: upserted }),
  ];
  for (const each of results) assert.match(JSON.stringify(each), /^(?!.*(secret|namestore_))\{/);
  await Member.updateOne({ username }, { gone: true });
  assert.equal(await Member.names().find({ username }), null);
});

for (const [kind, _id] of Object.entries({
  "a UUID": { type: Schema.Types.UUID, default: () => crypto.randomUUID() },
  "shown as a text": { type: Schema.Types.ObjectId, auto: true, get: (id) => id?.toString() },
})) {
  test(`the result of find is a key if its _id is ${kind}`, async () => {
    const Member = await modelOf(schemaOf({ _id, username: String }));
    const [username, renamed] = [name(), name()];
    await Member.create({ username });
    const found = await Member.names().find({ username });
    await Member.names().set(found, { username: renamed });
    await held({ [username]: false, [renamed]: true });
    await Member.names().delete(found);
    await held({ [renamed]: false });
  });
}

test("a refused sign-up has an error at each refused path", async () => {
  const Both = await modelOf(schemaOf({ a: String, b: String }, { a: "user", b: "post" }));
  const names = { a: name(), b: name() };
  await Both.create(names);
  const error = await Both.create(names).catch((error) => error);
  assert.deepEqual(Object.keys(error.errors), ["a", "b"]);
});

const ORDINARY = {
  _id: Number,
  username: { type: String, required: true, unique: true },
  email: String,
  role: { type: String, index: true },
  bio: String,
  visits: { type: Number, default: 0 },
  tags: [String],
};

/** Returns the results of ordinary writes, and the documents after each write. */
async function ordinaryWrites(model) {
  const person = (_id, username, more) => ({ _id, username, role: `r${_id % 2}`, ...more });
  const [upsert, returnDocument] = [true, "after"];
  const writes = [
    () => model.create(person(1, "ann", { email: null })),
    () => model.create(person(2, "ann")),
    () => model.create(person(1, "other")),
    () => model.insertMany([person(2, "ben", { email: "" }), person(3, "cid", { email: "c@x" })]),
    () => model.insertMany([person(4, "dan"), person(5, "ann"), person(6, "eve")]),
    () =>
      model.insertMany([{ _id: 5 }, person(5, "ann"), person(1, "other"), person(6, "eve")], {
        ordered: false,
      }),
    () => model.insertMany([person(7, "fay")], { lean: true, rawResult: true }),
    () => model.updateOne({ _id: 1 }, { bio: "x" }, { upsert }),
    () => model.updateOne({ _id: 1 }, { $setOnInsert: { username: "unused" } }, { upsert }),
    () => model.updateOne({ _id: 1 }, { username: "anna", email: "" }, { upsert }),
    () => model.updateOne({ _id: 3 }, { email: null }),
    () =>
      model.updateOne(
        { _id: 8, username: "gus" },
        { $inc: { visits: 2 }, $push: { tags: "a" } },
        { upsert },
      ),
    () => model.updateOne({ _id: 9 }, { username: "ben" }, { upsert }),
    () => model.updateOne({ _id: 1, bio: "?" }, { username: "other" }, { upsert }),
    () =>
      model.updateMany(
        { $and: [{ _id: 9 }, { username: { $in: ["hal"] } }], bio: /x/ },
        { role: "r0" },
        { upsert },
      ),
    () =>
      model.updateOne({ _id: 10, username: "ida" }, [{ $set: { bio: "$username" } }], {
        upsert,
        updatePipeline: true,
      }),
    () =>
      model.findOneAndUpdate(
        { email: "j@x" },
        { $setOnInsert: person(11, "jon") },
        { upsert, returnDocument },
      ),
    () => model.findOneAndUpdate({ _id: 12, username: "unused" }, { username: "kim" }, { upsert }),
    () =>
      model
        .findByIdAndUpdate(13, { bio: "no name" }, { upsert, includeResultMetadata: true })
        .then((each) => each.lastErrorObject),
    () =>
      model
        .bulkWrite([
          { insertOne: { document: person(14, "lea") } },
          { updateOne: { filter: { _id: 15 }, update: { username: "max" }, upsert } },
          { updateOne: { filter: { _id: 2 }, update: { username: "benny" } } },
          { deleteOne: { filter: { _id: 4 } } },
        ])
        .then((each) => [each, each.getUpsertedIdAt(0), each.getWriteErrorCount()]),
    async () =>
      model.bulkSave([
        new model(person(16, "dan")),
        (await model.findById(6)).set({ username: "eva" }),
      ]),
    () => model.findByIdAndDelete(7),
    () => model.deleteMany({ _id: { $in: [8, 13] } }),
  ];
  const failure = ({ code, keyValue, insertedDocs, writeErrors }) =>
    writeErrors
      ? { code, insertedDocs, places: writeErrors.map((each) => each.index) }
      : { code, keyValue };
  const seen = [];
  for (const call of writes) {
    seen.push([`${call}`, await call().catch(failure), await model.find().sort("_id").lean()]);
  }
  return JSON.parse(JSON.stringify(seen));
}

/** Returns the indexes, the results of ordinary queries, and how much each query examines. */
async function ordinaryReads(model) {
  const reads = [
    () => model.find().sort("username").limit(2),
    () => model.findOne({ username: "cid" }),
    () => model.find({ username: /^c/ }, "username -_id").lean(),
    () => model.exists({ role: "r0" }),
    () => model.countDocuments({ role: "r1" }),
    () => model.estimatedDocumentCount(),
    () => model.distinct("role"),
    () =>
      model
        .aggregate()
        .match({ role: "r1" })
        .group({ _id: "$role", count: { $sum: 1 } }),
    () => model.updateMany({ role: "r1" }, { bio: "y" }),
  ];
  const seen = [await model.listIndexes()];
  await connection.db.command({ profile: 2 });
  for (const call of reads) seen.push([`${call}`, await call()]);
  await connection.db.command({ profile: 0 });
  const profile = await connection.db
    .collection("system.profile")
    .find({ ns: raw(model).namespace })
    .toArray();
  assert.equal(profile.length, reads.length);
  seen.push(profile.map((each) => [each.planSummary, each.keysExamined, each.docsExamined]));
  return JSON.parse(JSON.stringify(seen));
}

/** Asserts that these calls have the same results on a model without the plugin. */
async function compareWithPlain(Named, ...allCalls) {
  const Plain = connection.model(unique("M"), new Schema(ORDINARY));
  await Plain.init();
  for (const calls of allCalls) {
    const [expected, seen] = [await calls(Plain), await calls(Named)];
    for (const [place, each] of seen.entries()) assert.deepEqual(each, expected[place]);
  }
  const onDifference = (difference) => assert.fail(JSON.stringify(difference));
  assert.equal((await Named.names().reconcile({ onDifference })).username.matching, 11);
}

/** Returns a model with a new, protected collection on two shards. */
async function shardedModelOf(t, schema, key) {
  const router = mongoose.createConnection(process.env.SHARDED_URL, { dbName: unique("d") });
  t.after(() => router.close());
  await router.asPromise();
  await router.db.admin().command({ shardCollection: `${router.name}.members`, key });
  const model = router.model("Member", schema);
  await model.init();
  await model.names().protect();
  return model;
}

test("ordinary calls return and read the same with and without the plugin", async (t) => {
  t.mock.method(console, "warn", () => {}); // the namespaces have no policies
  const Named = await modelOf(schemaOf(ORDINARY, { username: unique("u"), email: unique("e") }));
  await compareWithPlain(Named, ordinaryWrites, ordinaryReads);
});

test("on two shards, ordinary writes return the same as with a unique index", async (t) => {
  t.mock.method(console, "warn", () => {});
  const definition = { ...ORDINARY, username: { type: String, required: true } };
  const schema = schemaOf(definition, { username: unique("u"), email: unique("e") });
  await compareWithPlain(await shardedModelOf(t, schema, { _id: "hashed" }), ordinaryWrites);
});

test("insertMany and upserts work on shards whose key is not _id", async (t) => {
  const plugin = { key: ["region", "_id"] };
  const schema = schemaOf({ region: Number, username: String, bio: String }, undefined, { plugin });
  const Member = await shardedModelOf(t, schema, { region: "hashed" });
  const options = { upsert: true, returnDocument: "after" };
  const members = await Member.insertMany(
    [0, 1, 2, 3].map((region) => ({ region, username: name() })),
  );
  for (const { region, username } of members) {
    await refusedAt(Member.updateOne({ region: 4, username }, { bio: "x" }, options), "username");
    await Member.updateOne({ region, username: name() }, { bio: "x" }, options);
    for (const filter of [{ username }, { username: name() }]) {
      const update = { bio: "x", $setOnInsert: { region } };
      assert.equal((await Member.findOneAndUpdate(filter, update, options)).region, region);
    }
  }
  await thrown(Member.updateOne({ username: name() }, { bio: "x" }, options), "InvalidRequest");
  assert.equal(await Member.countDocuments({ bio: "x" }), 12);
  assert.equal((await Member.names().reconcile()).username.matching, 12);
});

test("simultaneous upserts of one new document all succeed", async () => {
  for (const more of [{}, { _id: new mongoose.Types.ObjectId() }]) {
    const filter = { username: name(), ...more };
    const visit = () => User.updateOne(filter, { $inc: { visits: 1 } }, { upsert: true });
    let second;
    afterClaim = () => {
      second = visit().exec();
      return Promise.race([second.catch(() => {}), sleep(500)]); // the first upsert stays open
    };
    await visit();
    await second;
    assert.equal((await User.findOne(filter)).visits, 2);
  }
});

test("an upsert updates the document that another upsert has just created", async () => {
  const username = name();
  const visit = () => User.updateOne({ username }, { $inc: { visits: 1 } }, { upsert: true });
  beforeClaim = visit;
  assert.equal((await visit()).matchedCount, 1);
  assert.equal((await User.findOne({ username })).visits, 2);
  await refusedAt(Other.updateOne({ username }, {}, { upsert: true }), "username");
});

test("an upsert in bulkWrite claims the name in its filter", async () => {
  const username = name();
  await User.bulkWrite([
    { updateOne: { filter: { username }, update: { age: 20 }, upsert: true } },
  ]);
  await held({ [username]: true });
});

test("an upsert without an acknowledgement updates an existing document once", async () => {
  const { username } = await User.create({ username: name() });
  const options = { upsert: true, writeConcern: { w: 0 } };
  await User.updateOne({ username }, { $inc: { visits: 1 } }, options);
  assert.equal((await User.findOne({ username })).visits, 1);
});

test("insertMany and upserts generate slugs, also nested and with a scope", async () => {
  const fields = { "url.slug": slug("page", { populateFrom: "title", scope: "site" }) };
  const Page = await modelOf(
    schemaOf({ site: String, title: String, url: { slug: String, port: Number } }, fields),
  );
  const given = { site: name(), title: "Hello" };
  const pages = await Page.insertMany([given, given]);
  const update = { $setOnInsert: { url: { port: 1 } } };
  pages.push(
    await Page.findOneAndUpdate({ ...given, url: { $exists: false } }, update, {
      upsert: true,
      returnDocument: "after",
    }),
  );
  assert.deepEqual(
    pages.map((each) => each.url.slug),
    ["hello", "hello-2", "hello-3"],
  );
  await held({ [`${given.site}/hello-3`]: true }, "page");
});

test("no other field has a name in readable form", async () => {
  const Member = connection.model(unique("M"), schemaOf({ email: String }, { email: "email" }));
  const email = () => `${name()}@example.org`;
  await raw(Member).insertOne({ email: email() });
  await Member.names().protect();
  const [member] = await Member.create([{ email: email() }, { email: email() }]);
  await member.set({ email: `${name()}ü@example.org` }).save();
  assert.doesNotMatch(JSON.stringify(await Member.aggregate().project({ email: 0 })), /example/);
});

test("a write of names waits for a majority, whatever the caller asks for", async (t) => {
  const watched = await mongoose
    .createConnection(MONGODB_URL, { dbName: unique("d"), monitorCommands: true, w: 1 })
    .asPromise();
  t.after(() => watched.close());
  const Member = watched.model("Member", schemaOf({ username: String }));
  await Member.create({ username: name() });
  const concerns = [];
  watched
    .getClient()
    .on("commandStarted", ({ command }) => concerns.push(command.writeConcern?.w ?? []));
  const options = { writeConcern: { w: 1 } };
  await new Member({ username: name() }).save(options);
  await Member.updateOne({ username: name() }, { username: name() }, { ...options, upsert: true });
  await Member.updateOne({}, { username: name() }, options);
  await Member.findOneAndUpdate({}, { username: name() }, options);
  await Member.deleteOne({}, options);
  assert.deepEqual(concerns.flat(), Array(5).fill("majority"));
});

test("what is not supported is refused when the model is made", () => {
  const wrong = (call, message) => assert.throws(call, { name: "ConfigError", message });
  const modelWith = (schema) => connection.model(unique("M"), schema);
  const partial = { unique: true, partialFilterExpression: { deleted: false } };
  wrong(
    () => modelWith(schemaOf({ username: String }).index({ username: 1 }, partial)),
    /applies only/,
  );
  wrong(() => modelWith(schemaOf({ username: { type: String, index: partial } })), /applies only/);
  wrong(() => modelWith(schemaOf({ username: String }, undefined, { capped: 1024 })), /capped/);
  const timeseries = { timeField: "at" };
  wrong(() => modelWith(schemaOf({ username: String }, undefined, { timeseries })), /timeseries/);
  wrong(
    () => modelWith(new Schema({})).discriminator(unique("M"), schemaOf({ username: String })),
    /base schema/,
  );
});

test("with a TestRegistry, tests can use a standalone server, and empty it in any way", async (t) => {
  const alone = mongoose.createConnection(process.env.STANDALONE_URL, { dbName: unique("d") });
  t.after(() => alone.close());
  const plugin = { client: new TestRegistry(POLICIES) };
  const fields = { username: "user", slug: slug("post", { populateFrom: "title" }) };
  const definition = { _id: Number, username: String, title: String, slug: String };
  const [Member, Team] = ["Member", "Team"].map((each) =>
    alone.model(each, schemaOf(definition, fields, { plugin })),
  );
  for (const empty of [
    () => alone.dropDatabase(),
    () => alone.db.dropDatabase(),
    () => Member.collection.drop(),
    () => alone.db.collection("members").deleteMany(),
    () => Member.collection.deleteMany(),
    () => alone.dropDatabase(),
  ]) {
    const [ann] = await Member.insertMany([
      { _id: 1, username: "ann", title: "Hi" },
      { _id: 2, username: "ben" },
    ]);
    assert.equal(ann.slug, "hi");
    await refusedAt(Team.create({ _id: 3, username: "Ben" }), "username");
    await ann.set({ username: "anna" }).save();
    await empty();
  }
  await Team.create({ _id: 3, username: "Ben" });
  await Team.names().protect();
  await Team.names().sweep();
  assert.equal((await Team.names().reconcile()).username.matching, 1);
});

test("with a node, one command resets a dropped database", async (t) => {
  const [own, database] = [
    mongoose.createConnection(MONGODB_URL, { dbName: unique("d") }),
    unique("d"),
  ];
  t.after(() => own.close());
  const Member = own.model(
    "Member",
    schemaOf({ username: String }, undefined, { plugin: { database } }),
  );
  const [ann, message] = [
    { username: name() },
    new RegExp(`namestore-cli databases reset ${database}`),
  ];
  await Member.create(ann);
  await own.db.dropDatabase(); // as from the shell
  await thrown(Member.create(ann), "WrongCollection", { message });
  await own.dropDatabase();
  await thrown(Member.create(ann), "WrongDatabase", { message });
  const reset = ["databases", "reset", database, "--yes"];
  await promisify(execFile)(process.env.NAMESTORE_CLI, reset);
  await Member.create(ann);
});
