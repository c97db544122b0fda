// Random erasures get the same answers from a real node and from the registry in memory.
// tests/contrib/javascript/test_package.py starts the node, and runs this file.
// For a longer search, set ROUNDS. FIRST_ROUND chooses other rounds, or repeats one that failed.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { Client } from "namestore";
import { TestRegistry } from "namestore/testing";
import { putPolicies } from "./support.mjs";

const { url } = JSON.parse(process.env.NODES);
const FIRST_ROUND = Number(process.env.FIRST_ROUND ?? 1);
const ROUNDS = Number(process.env.ROUNDS ?? 16);
const STEPS = 40;
// The namespace `free` has no policy. In `path`, only adopted names have a slash.
const POLICIES = {
  user: { preset: "username" },
  post: { preset: "slug", scoped: true },
  path: { preset: "slug" },
};
const VERDICTS = [
  "complete",
  "OWNER_NOT_FOUND",
  "STILL_HELD",
  "UNSEARCHED_SCOPE",
  "USED_REQUEST_ID",
  "BELONGS_TO_ROW",
  "CHANGE_UNDER_WAY",
  "REQUEST_ID_REUSED",
  "INVALID_ARGUMENT owner",
  "INVALID_ARGUMENT keep",
  "INVALID_ARGUMENT scopes",
];

await putPolicies(url, POLICIES);
const node = new Client(url, { timeoutMs: 60_000 });

/** A few people and posts, which no other round has, and the calls that they make. */
class Round {
  memory = new TestRegistry(POLICIES);
  calls = [];
  verdicts = new Set();
  #draws = 0;
  #lastErasure;

  constructor(number) {
    const id = 1000 + number;
    this.number = number;
    this.database = `eu${id}`;
    this.uuid = `00000000-0000-4000-8000-${String(id).padStart(12, "0")}`;
    this.serial = this.draw([`eu.users.${id}`, `int:${id}`, `${id}`]);
    const word = this.draw([`ann${id}`, `oid:ann${id}`]);
    this.people = [this.serial, this.draw([word, this.uuid])];
    this.posts = [`eu.posts.p${id}`, `blog${id}`];
    const scopes = [id, this.people.includes(word) ? `ann${id}` : this.uuid];
    this.namespace = this.draw(["post", "post", "post", "free", "path"]);
    this.scopes = scopes.map((scope) => `${this.namespace}:${scope}/`);
    this.titles = this.scopes.flatMap((scope) => [`${scope}cats`, `${scope}dogs`]);
    this.usernames = [`user:marta${id}`, `free:marta${id}`];
  }

  draw(choices) {
    const bytes = hash("sha256", `${this.number} ${this.#draws++}`, "buffer");
    return choices[bytes.readUInt32BE() % choices.length];
  }

  sometimes(value, oneIn) {
    return this.draw([value, ...Array(oneIn - 1)]);
  }

  /** Makes a call at both registries, and compares what `shown` makes of their answers. */
  async both(method, given, shown = () => "done") {
    const outcome = (names) => {
      const calls = [names, names.claims, names.databases].find((each) => each[method]);
      return calls[method](...given).then(shown, (error) => {
        if (error.result) return shown(error.result);
        const hasField = error.reason === "INVALID_ARGUMENT";
        return { refused: hasField ? `${error.reason} ${error.field}` : error.reason };
      });
    };
    const real = await outcome(node);
    if (real.refused === "HELD_BACK") return real; // the registry in memory would grant it
    this.calls.push(`${method} ${JSON.stringify(given)}: ${real.refused ?? real.obstacles ?? ""}`);
    const imitated = await outcome(this.memory);
    const both = JSON.stringify({ real, imitated }, null, 1);
    assert.deepEqual(imitated, real, [`round ${this.number}`, ...this.calls, both].join("\n"));
    return real;
  }

  /** Gives a name to an owner, or makes one of the changes that its holder can make. */
  async change() {
    const isTitle = this.draw([true, true, false]);
    const name = this.draw(isTitle ? this.titles : this.usernames);
    const anyone = () =>
      this.draw([...this.people, ...this.posts, ...(isTitle ? this.posts : this.people)]);
    const { database } = this;
    const record = await this.memory.lookup(name);
    const adopt = () => this.both("adopt", [[{ name, owner: anyone() }], { database }]);
    if (!record) {
      const ttlMs = this.sometimes(600_000, 4);
      const register = () => this.both("register", [name, { owner: anyone(), ttlMs }]);
      const claim = () => this.claim({ owner: anyone(), names: [name] });
      return name.startsWith("path:") ? adopt() : this.draw([register, register, claim])();
    }
    const { owner, database: inRow } = this.draw([record, ...record.sharedWith]);
    const to = isTitle ? this.draw(this.titles) : name;
    const release = () => this.both("release", [name, { owner, rowIsGone: true }]);
    if (name.startsWith("path:")) return this.draw([release, release, adopt])();
    const changes =
      inRow || record.database
        ? [
            () => this.claim({ owner, oldName: name }),
            () => this.claim({ owner, names: [to], oldName: name }),
          ]
        : [
            () => this.both("rename", [name, to, { owner }]),
            () => this.both("update", [name, { owner, newOwner: anyone() }]),
          ];
    return this.draw([release, release, ...changes, ...changes, adopt])();
  }

  /** Claims a change. Most claims commit, some roll back, and a few stay open for an erasure. */
  async claim(claim) {
    const { database } = this;
    const id = `${database}-${this.calls.length}-${this.#draws}`;
    const options = { skipHoldBack: this.sometimes(true, 6), redirect: this.sometimes(false, 6) };
    if ((await this.both("claim", [id, { database, ...claim }, options])).refused) return;
    if (this.sometimes(true, 8)) await this.erase();
    const result = this.draw(["committed", "committed", "rolledBack"]);
    await this.both("settle", [database, { [result]: [id] }]);
  }

  /** Erases someone, or retries the last erasure. Then compares the histories, too. */
  async erase() {
    const everyone = [...this.people, ...this.posts];
    const owners = [this.draw(this.people), this.sometimes(this.draw(everyone), 3)].filter(Boolean);
    const options = {
      namespace: this.sometimes(this.draw([this.namespace, "user"]), 5),
      scopes: this.sometimes([this.draw(this.scopes)], 5),
      keep: this.sometimes([this.draw([...this.scopes, ...everyone])], 4),
      ifExists: this.sometimes(true, 4),
      rowIsGone: this.draw([true, true, false]),
      idempotencyKey: `${this.database}-${this.sometimes("again", 5) ?? this.#draws}`,
    };
    this.#lastErasure = this.sometimes(this.#lastErasure, 6) ?? [owners, options];
    const answer = await this.both("erase", this.#lastErasure, comparable);
    for (const each of answer.complete ? ["complete"] : (answer.obstacles ?? [answer.refused])) {
      this.verdicts.add(each);
    }
    if (!answer.erasedNamespaces?.length) return;
    for (const name of [...this.titles, ...this.usernames]) {
      await this.both("history", [name], (holdings) => holdings.map((each) => each.owner));
    }
  }
}

/** Leaves out what only the answer to an incomplete erasure has, and two numbers that may differ. */
function comparable({ title, status, reason, detail, retry, ...erasure }) {
  // A node does not count a holding that another step has removed first. The histories are compared.
  const { revision, erasedHoldings, ...rest } = erasure;
  return rest;
}

test("random erasures get the same answers from both", async () => {
  let verdicts = new Set();
  for (let number = FIRST_ROUND; number < FIRST_ROUND + ROUNDS; number++) {
    const round = new Round(number);
    for (let step = 1; step <= STEPS; step++) await (step % 5 ? round.change() : round.erase());
    verdicts = verdicts.union(round.verdicts);
  }
  assert.deepEqual(verdicts, new Set(VERDICTS), "the rounds must reach each kind of verdict");
});

test("an owner's scope that a policy has put into lower case is only reported", async () => {
  const round = new Round(-1);
  const name = "path:Carl/cats";
  await round.both("adopt", [[{ name, owner: "carls-post" }], { database: round.database }]);
  await round.both("release", [name, { owner: "carls-post", rowIsGone: true }]);
  const answer = await round.both("erase", [["Carl"], { ifExists: true }], comparable);
  assert.deepEqual(answer.obstacles, ["UNSEARCHED_SCOPE"]);
});
