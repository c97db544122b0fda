// HTTP and JavaScript give the slugs that Python has got for the same posts.
// tests/contrib/javascript/test_package.py starts the node, and runs this file.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, slugsFor, unicodeSlugify } from "namestore";
import { TestRegistry } from "namestore/testing";
import { SlugSearch, wordsOf } from "../dist/slugs.js";
import { putPolicies, unique } from "./support.mjs";

const { url } = JSON.parse(process.env.NODES);
const node = new Client(url, { timeoutMs: 60_000 });

/** Searches in JavaScript, with the answers of a real node. */
async function searchHere(prefix, { slug = "", title = "", short = false, allowUnicode }) {
  const words = wordsOf(title, allowUnicode ? unicodeSlugify : undefined);
  let search = new SlugSearch({ prefix, slug, words, short }, "first");
  for (;;) {
    const answers = await node.checkMany(search.names);
    const place = answers.findIndex((each) => each.available);
    if (place >= 0) return node.register(search.names[place]);
    search = search.after(answers);
  }
}

/** Each SHA is random, so only its length is compared. */
const masked = (slug) => slug.replace(/\b[0-9a-f]{4,40}$/, (sha) => `<${sha.length} digits>`);

test("a title with a letter that the package cannot spell gives no words, not a fragment", () => {
  for (const title of ["Новости за 2026 год", "Как установить Git", "Əli bəy", "Part ٣"]) {
    assert.equal(wordsOf(title), "");
  }
  assert.equal(wordsOf("Hawaiʻi → Tromsø 🙂"), "hawaii-tromso");
});

test("only 1,000 code points of a title are normalized, or passed to a function", (context) => {
  const given = wordsOf("𠀀".repeat(1001), (title) => title);
  assert.equal(given, "𠀀".repeat(1000));
  const { mock } = context.mock.method(String.prototype, "normalize");
  const title = `a${"\u0301\u0316".repeat(2000)}`;
  wordsOf(title);
  unicodeSlugify(title);
  assert.equal(Math.max(...mock.calls.map((call) => call.this.length)), 1000);
});

test("slugsFor lists numbers, then random digits, then SHAs without the title", () => {
  const slugs = slugsFor({ title: "Tromsø!", slug: null }).map(masked);
  assert.deepEqual(slugs.slice(0, 3), ["tromso", "tromso-2", "tromso-3"]);
  assert.deepEqual(slugs.slice(8, 10), ["tromso-9", "tromso-<7 digits>"]);
  assert.equal(slugs.at(-1), "<40 digits>");
  assert.ok(slugsFor({ title: "word ".repeat(40) }).every((slug) => slug.length <= 50));
});

test("slugsFor never replaces a chosen slug, and replaces a SHA only with SHAs", () => {
  assert.deepEqual(slugsFor({ title: "Hello", slug: "../x" }), ["../x"]);
  const [sha] = slugsFor({});
  const slugs = slugsFor({ title: "Hello", slug: sha });
  assert.equal(slugs[0], sha);
  assert.ok(new Set(slugs).size > 1);
  assert.deepEqual(new Set(slugs.map(masked)), new Set(["<40 digits>"]));
});

test("slugsFor keeps the script of a title that it cannot spell in ASCII", () => {
  assert.equal(slugsFor({ title: "Новости за 2026 год" })[0], "новости-за-2026-год");
  assert.equal(slugsFor({ title: "Новости" }, { slugify: () => "novosti" })[0], "novosti");
});

test("slugsFor keeps a slug while an edit leaves the words of the title", () => {
  const before = { title: "My trip", slug: "my-trip-2" };
  assert.deepEqual(slugsFor({ title: "My Trip!" }, { before }), ["my-trip-2"]);
  assert.equal(slugsFor({ title: "My tea" }, { before })[0], "my-tea");
  assert.deepEqual(slugsFor({ title: "My trip", slug: "rome" }, { before }), ["rome"]);
});

test("slugsFor refuses a value that is no text, and an unknown option", () => {
  assert.throws(() => slugsFor({ title: 5 }), { name: "InvalidRequest", field: "title" });
  assert.throws(() => slugsFor({ slug: ["a"] }), { name: "InvalidRequest", field: "slug" });
  assert.throws(() => slugsFor({}, { old: {} }), { name: "InvalidRequest", field: "old" });
});

for (const { policy, start, options, slugs } of JSON.parse(process.env.POSTS)) {
  const expectSlugs = async (prefix, register) => {
    const found = [];
    for (const _ of slugs)
      found.push((await register(prefix, options)).displayName.slice(prefix.length));
    assert.deepEqual(found.map(masked), slugs.map(masked));
  };
  const title = JSON.stringify({ policy, start: start.slice(0, 20), options });

  for (const [way, register] of Object.entries({
    HTTP: (...given) => node.registerSlug(...given),
    JavaScript: searchHere,
  })) {
    test(`${way}: ${title}`, async () => {
      const namespace = unique("post-");
      await putPolicies(url, { [namespace]: policy });
      await expectSlugs(`${namespace}:${start}`, register);
    });
  }

  // The registry in memory has only presets.
  if (policy.preset) {
    test(`in memory: ${title}`, async () => {
      const memory = new TestRegistry({ post: policy });
      await expectSlugs(`post:${start}`, (...given) => memory.registerSlug(...given));
    });
  }
}
