// What only JavaScript can get wrong. ../language_test.go runs it.
"use strict";

const assert = require("node:assert/strict");
const dns = require("node:dns");
const { EventEmitter, once } = require("node:events");
const http = require("node:http");
const { test } = require("node:test");
const vm = require("node:vm");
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
  class Hidden {
    #cents = 1;
  }
  const errors = [new Error("declined"), Object.assign(new Error("gone"), { code: 410 }), vm.runInNewContext("new Error()")];
  const containers = [new Map([["a", 1]]), new Set([1]), new ArrayBuffer(1), new Int16Array(1), new URLSearchParams("a=1"), [undefined]];
  const others = [NaN, Infinity, 1n, Promise.resolve(1), /a/, () => 1, Symbol(), new Date(NaN), new Hidden()];
  for (const lost of [...errors, ...containers, ...others]) {
    await assert.rejects(p.send({ type: "t", data: lost }), NotCommitted);
    await assert.rejects(p.send({ type: "t", data: { a: [{ b: lost }] } }), NotCommitted);
  }
  await assert.rejects(p.send({ type: "t", extensions: new Map([["a", "b"]]) }), NotCommitted);
  const kept = [null, {}, [], new Date(), new URL("http://a/"), Object.create(null), vm.runInNewContext("({})"), new (class { n = 1 })()];
  await p.send({ type: "t", data: { kept, absent: undefined } });
});

test("toJSON may return null, or leave a property out", () => {
  const data = { none: { toJSON: () => null }, secret: { toJSON() {} } };
  assert.deepEqual(JSON.parse(encode({ type: "t", data }, "a", "/s")).data, { none: null });
});

test("a field that an event does not have fails it", async () => {
  await assert.rejects(producer().send({ type: "t", payload: { cents: 1 } }), /no field payload/);
  await assert.rejects(producer().send({ type: "t", partitionkey: "a" }), /no field partitionkey/);
  await assert.rejects(producer().send({ type: "t", time: Date.now() }), /time: want a Date/);
});

test("each new connection resolves the name again", async (t) => {
  const lookup = t.mock.method(dns, "lookup");
  const p = producer({ addresses: process.env.ADDRESS.replace("127.0.0.1", "localhost") });
  for (const n of [0, 1, 2]) await p.send({ type: "t", id: `closing-${n}` });
  assert.equal(lookup.mock.callCount(), 3);
});

test("a failed request is unknown in a runtime that reports nothing about its sockets", async (t) => {
  const request = new EventEmitter();
  request.end = () => request.emit("error", new Error("connection lost"));
  t.mock.method(http, "request", () => request);

  const stop = new AbortController();
  const p = producer({ onRetry: () => stop.abort() });
  await assert.rejects(p.send({ type: "t" }, { signal: stop.signal }), { name: "UnknownOutcome" });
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

test("close reports the failures that nobody has looked at", async () => {
  const p = producer();
  const { receipt } = await p.enqueue({ type: "t", data: NaN });
  await assert.rejects(p.send({ type: "t", data: NaN }), NotCommitted);
  await assert.rejects(async () => await receipt, NotCommitted);
  await p.enqueue({ type: "t", data: NaN });
  await p.enqueue({ type: "t", id: "held-unseen" }, { signal: AbortSignal.timeout(50) });

  await assert.rejects(p.close(), /2 events have failed/);
  await p.close();
});

test("a close that gives up also reports earlier failures", async () => {
  const p = producer();
  await p.enqueue({ type: "t", data: NaN });
  await p.enqueue({ type: "t", id: "held-given-up" });
  await assert.rejects(p.close({ signal: AbortSignal.timeout(50) }), /gave up 1 events.*2 events have failed/);
});

// Makes calls in loops, where each call takes a millisecond of a fake clock. Returns the most calls in one turn of the event loop.
async function mostCallsInATurn(t, call, loops = 1) {
  let [calls, inThisTurn, most] = [0, 0, 0];
  const clock = t.mock.method(performance, "now", () => calls);
  let turn = setImmediate(function next() {
    inThisTurn = 0;
    turn = setImmediate(next);
  });

  const loop = async () => {
    while (++calls <= 600) {
      most = Math.max(most, ++inThisTurn);
      await call();
    }
  };
  await Promise.all(Array.from({ length: loops }, loop));

  clearImmediate(turn);
  clock.mock.restore();
  return most;
}

for (const [name, call] of Object.entries({
  "enqueue of events that are committed": (p) => p.enqueue({ type: "t" }),
  "enqueue of events that wait": (p) => p.enqueue({ type: "t", id: "held-import" }),
  "enqueue of invalid events": (p) => p.enqueue({ type: "t", data: NaN }),
  "enqueue with an aborted signal": (p) => p.enqueue({ type: "t" }, { signal: AbortSignal.abort() }),
  "send with an aborted signal": (p) => assert.rejects(p.send({ type: "t" }, { signal: AbortSignal.abort() }), NotCommitted),
})) {
  test(`a loop of ${name} lets the event loop run`, async (t) => {
    const p = producer();
    const most = await mostCallsInATurn(t, () => call(p));
    await p.close({ signal: AbortSignal.abort() }).catch(() => {});
    assert.ok(most >= 5 && most < 10, `${most} calls in one turn`);
  });
}

test("loops that enqueue share the time of a turn", async (t) => {
  const p = producer();
  const most = await mostCallsInATurn(t, () => p.enqueue({ type: "t" }), 20);
  await p.close();
  assert.ok(most < 50, `${most} calls in one turn`);
});
