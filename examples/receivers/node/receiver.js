// Verifies Penstock's webhooks and applies each event once. Copy this file into your service.
"use strict";

const { createHash, createHmac, timingSafeEqual } = require("node:crypto");

const TOLERANCE_SECONDS = 300;

// Returns the events of a request, or throws. body must be a Buffer with the bytes as received.
// An event is { id, source, type, data }. data is the parsed value if it is JSON, and otherwise a Buffer.
function verify(secret, headers, body) {
  checkSignature(secret, headers, body);
  if (!headers["webhook-id"].startsWith("evt_")) return JSON.parse(body).map(structured);
  const isStructured = headers["content-type"]?.startsWith("application/cloudevents");
  const event = isStructured ? structured(JSON.parse(body)) : binary(headers, body);
  // The ce-* headers are not signed, but the webhook-id is.
  if (markOf(event) !== headers["webhook-id"]) throw new Error("the event does not match the webhook-id");
  return [event];
}

// Awaits process(connection, event) unless this handler has already processed the event. Every emitter sends the same
// mark, so give each handler a name of its own that never changes.
//
// The effect and the mark commit together. If a concurrent duplicate commits first, the mark fails and the effect is rolled back.
// connection must be a single connection that no other request uses, not a pool.
async function once(connection, handler, event, process) {
  const key = `${handler} ${markOf(event)}`;
  await connection.query("BEGIN");
  try {
    if (!(await seen(connection, key))) {
      await process(connection, event);
      await remember(connection, key);
    }
    await connection.query("COMMIT");
  } catch (error) {
    await connection.query("ROLLBACK");
    throw error;
  }
}

async function seen(connection, key) {
  const result = await connection.query("SELECT 1 FROM penstock_seen WHERE event_key = $1", [key]);
  return result.rows.length > 0;
}

function remember(connection, key) {
  return connection.query("INSERT INTO penstock_seen (event_key) VALUES ($1)", [key]);
}

// The mark is a hash of the source and the id. It equals the webhook-id of a request that carries only this event.
function markOf({ source, id }) {
  const length = Buffer.alloc(8);
  length.writeUInt32BE(Buffer.byteLength(source), 4);
  return "evt_" + createHash("sha256").update(length).update(source).update(id).digest("hex").slice(0, 32);
}

function checkSignature(secret, headers, body) {
  const key = Buffer.from(secret.replace(/^whsec_/, ""), "base64");
  if (key.length === 0) throw new Error("the secret is empty");
  const sent = Number(headers["webhook-timestamp"]);
  if (!Number.isInteger(sent) || Math.abs(Date.now() / 1000 - sent) > TOLERANCE_SECONDS) {
    throw new Error("the timestamp is missing or not current");
  }
  const mac = createHmac("sha256", key).update(`${headers["webhook-id"]}.${sent}.`).update(body);
  const want = Buffer.from("v1," + mac.digest("base64"));
  const signatures = (headers["webhook-signature"] ?? "").split(" ").map((text) => Buffer.from(text));
  if (!signatures.some((got) => got.length === want.length && timingSafeEqual(got, want))) {
    throw new Error("no signature matches");
  }
}

function binary(headers, body) {
  const [id, source, type] = ["id", "source", "type"].map((name) => decodeURIComponent(headers["ce-" + name] ?? ""));
  return { id, source, type, data: decode(body, headers["content-type"]) };
}

function structured({ id, source, type, datacontenttype, data, data_base64 = "" }) {
  if (data === undefined) data = decode(Buffer.from(data_base64, "base64"), datacontenttype);
  else if (typeof data === "string" && datacontenttype && !isJSON(datacontenttype)) data = Buffer.from(data);
  return { id, source, type, data };
}

function decode(bytes, contentType = "") {
  return bytes.length > 0 && isJSON(contentType) ? JSON.parse(bytes) : bytes;
}

function isJSON(contentType) {
  return /^[^;]*[/+]json\s*(;|$)/i.test(contentType);
}

module.exports = { verify, once };
