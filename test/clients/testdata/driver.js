// The driver of the TypeScript client. ../driver_test.go describes its lines.
"use strict";

// The type checker compares the code with penstock.d.ts here.
/** @type {typeof import("../../../client/typescript/penstock")} */
const penstock = require("../../../client/typescript/lib/index.js");

/** @typedef {Record<string, any>} Fields */

/** @type {InstanceType<typeof penstock.Producer>} */
let producer;
let cancellable = new AbortController();

/** @param {string} kind @param {Fields} [fields] */
function report(kind, fields) {
  process.stdout.write(JSON.stringify({ kind, ...fields }) + "\n");
}

/** @param {Fields} c */
function waitOptions(c) {
  if (c.cancellable) return { signal: (cancellable = new AbortController()).signal };
  return { signal: c.timeout_ms && AbortSignal.timeout(c.timeout_ms) };
}

/** @param {Fields} c */
async function enqueue(c) {
  const { n, id, type, key, subject, schema, extensions } = c;
  const data = c.bytes ? Buffer.from(c.bytes, "base64") : c.pad ? "x".repeat(c.pad) : c.unencodable ? NaN : c.data;
  const event = { id, type, key, subject, schema, extensions, data, contentType: c.content_type, time: c.time && new Date(c.time) };
  const { receipt } = await producer.enqueue(event, waitOptions(c));
  receipt.then(
    (r) => report("outcome", { n, outcome: "committed", ...r }),
    (e) => {
      const outcome = e instanceof penstock.NotCommitted ? "not committed" : e instanceof penstock.UnknownOutcome ? "unknown" : "";
      report("outcome", { n, outcome, id: e.id, error: e.message, status: e.problem?.status });
    },
  );
}

/** @param {Fields} c */
function verify(c) {
  const verifier = new penstock.Verifier(c.secrets, { toleranceMs: c.timeout_ms, maxBytes: c.max_bytes, structuredOnly: c.structured_only });
  return verifier.verify(c.headers, Buffer.from(c.bytes ?? "", "base64")).map(({ data, ...rest }) => {
    return Buffer.isBuffer(data) ? { ...rest, bytes: data.toString("base64") } : { ...rest, json: data };
  });
}

function liveBytes() {
  if (!global.gc) throw new Error("the driver needs --expose-gc");
  global.gc();
  global.gc(); // buffers are freed in the background, and the next collection waits for that
  const { heapUsed, external } = process.memoryUsage();
  return heapUsed + external;
}

/** @param {Fields} c @returns {Promise<Fields | void>} */
async function obey(c) {
  switch (c.op) {
    case "open":
      producer = new penstock.Producer({
        addresses: c.addresses,
        channel: c.channel,
        source: "/shop",
        token: c.token,
        tls: c.ca && { ca: c.ca },
        maxEvents: c.max_events,
        maxBytes: c.max_bytes,
        requestTimeoutMs: c.timeout_ms,
        retryForMs: c.retry_for_ms,
        onRetry: (error) => report("retry", { error }),
      });
      return;
    case "enqueue":
      return enqueue(c);
    case "cancel":
      return cancellable.abort();
    case "cancel-event":
      return { statuses: await producer.cancel({ id: c.id, idempotencyKey: c.idempotency_key, source: c.source }, waitOptions(c)) };
    case "close":
      return producer.close(waitOptions(c));
    case "verify":
      return { deliveries: verify(c) };
    case "heap":
      return { heap: liveBytes() };
  }
}

// readline would read ahead without a limit.
async function main() {
  let rest = "";
  for await (const chunk of process.stdin.setEncoding("utf8")) {
    const lines = (rest + chunk).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      report("returned", (await obey(JSON.parse(line)).catch((error) => ({ error: error.message }))) ?? {});
    }
  }
}

main();
