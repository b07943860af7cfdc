// What only JavaScript can get wrong. ../language_test.go runs it.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { test } = require("node:test");
const { encode } = require("../../../client/typescript/lib/event.js");
const { NotCommitted, Producer } = require("../../../client/typescript/lib/index.js");

// No test closes its producer, because an idle one must not keep the program running.
const producer = (options) => new Producer({ addresses: process.env.ADDRESS, channel: "c", source: "/s", ...options });

test("an onRetry that fails gives a warning, and the event is committed", async () => {
  const callbacks = [() => assert.fail("at once"), async () => assert.fail("later")];
  for (const [n, onRetry] of callbacks.entries()) {
    const warning = once(process, "warning");
    await producer({ onRetry }).send({ type: "t", id: `repeated-${n}` });
    assert.match((await warning)[0].message, /onRetry failed/);
  }
});

test("data that JSON would lose is rejected", async () => {
  const p = producer();
  for (const data of [Infinity, { a: [NaN] }, new Map([["a", 1]]), { a: new Set([1]) }, new ArrayBuffer(1), Promise.resolve(1), 1n]) {
    await assert.rejects(p.send({ type: "t", data }), NotCommitted);
  }
  await p.send({ type: "t", data: { a: null, b: {}, c: [], d: new Date(), e: new URL("http://a/"), f: undefined } });
});

test("Infinity means no timeout", async () => {
  const reasons = [];
  const p = producer({ requestTimeoutMs: Infinity, onRetry: (reason) => reasons.push(reason) });
  await assert.rejects(p.send({ type: "t", id: "held" }, { signal: AbortSignal.timeout(50) }));
  await p.close();
  assert.deepEqual(reasons, []);
});

test("the id 0 is not replaced by a random one", async () => {
  await assert.rejects(producer({ maxBytes: 1 }).send({ type: "t", id: 0 }), { id: 0 });
});

test("empty attributes are left out", () => {
  const empty = { type: "t", data: 1, key: "", subject: "", schema: "", contentType: "" };
  assert.equal(encode(empty, "a", "/s"), encode({ type: "t", data: 1 }, "a", "/s"));
});
