// HTTP and JavaScript give the slugs that Python has got for the same posts.
// tests/contrib/javascript/test_package.py starts the node, and runs this file.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "namestore";
import { TestRegistry } from "namestore/testing";
import { SlugSearch, wordsOf } from "../dist/slugs.js";
import { putPolicies, unique } from "./support.mjs";

const { url } = JSON.parse(process.env.NODES);
const node = new Client(url, { timeoutMs: 60_000 });

/** Searches in JavaScript, with the answers of a real node. */
async function searchHere(prefix, { slug = "", title = "", short = false }) {
  let search = new SlugSearch({ prefix, slug, words: wordsOf(title), short }, "first");
  for (;;) {
    const answers = await node.checkMany(search.names);
    const place = answers.findIndex((each) => each.available);
    if (place >= 0) return node.register(search.names[place]);
    search = search.after(answers);
  }
}

/** Each SHA is random, so only its length is compared. */
const masked = (slug) => slug.replace(/\b[0-9a-f]{4,40}$/, (sha) => `<${sha.length} digits>`);

for (const { policy, start, options, slugs } of JSON.parse(process.env.POSTS)) {
  const expectSlugs = async (prefix, register) => {
    const found = [];
    for (const _ of slugs) found.push((await register(prefix, options)).name.slice(prefix.length));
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
