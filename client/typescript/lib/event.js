// An event, and its errors.
"use strict";
/** @import { Event, Problem } from "../penstock" */

const DATA = ["data", "data_base64"];

class SendError extends Error {
  /** @param {string} message @param {string} id @param {Problem} [problem] */
  constructor(message, id, problem) {
    super(message);
    this.id = id;
    this.problem = problem;
  }
}

class NotCommitted extends SendError {
  name = "NotCommitted";
}

class UnknownOutcome extends SendError {
  name = "UnknownOutcome";
}

/**
 * Returns one whole JSON object, so that no event can break the request that it shares with others.
 * @param {Event} event @param {string} id @param {string} source
 */
function encode({ type, data, key, contentType, subject, schema, time, extensions = {} }, id, source) {
  const binary = data instanceof Uint8Array;
  const implied = binary ? "application/octet-stream" : "application/json";
  const fields = {
    specversion: "1.0",
    id,
    source,
    type,
    partitionkey: key,
    subject,
    dataschema: schema,
    time: time?.toISOString(),
    datacontenttype: contentType || (data === undefined ? undefined : implied),
    data: binary ? undefined : data,
    data_base64: binary ? Buffer.from(data).toString("base64") : undefined,
  };
  const taken = Object.keys(extensions).find((name) => Object.hasOwn(fields, name));
  if (taken) throw new TypeError(`extension ${taken}: the name belongs to a field of the event`);
  // Data may be empty, unlike an attribute.
  const given = Object.entries({ ...fields, ...extensions }).filter(([name, value]) => value !== "" || DATA.includes(name));
  return JSON.stringify(Object.fromEntries(given), rejectLoss);
}

/**
 * JSON.stringify would turn NaN into null, and a Map, a Set, a Promise or an ArrayBuffer into {}.
 * @param {string} name @param {any} value
 */
function rejectLoss(name, value) {
  if (typeof value === "number" && !Number.isFinite(value)) throw new TypeError(`${name}: JSON has no ${value}`);
  const kind = typeof value === "object" && value?.[Symbol.toStringTag];
  if (kind && Object.keys(value).length === 0) throw new TypeError(`${name}: JSON has no ${kind}`);
  return value;
}

/** @param {unknown} error */
function messageOf(error) {
  if (error instanceof AggregateError) return error.errors.join(", "); // of a name with several addresses
  return error instanceof Error ? error.message : String(error);
}

module.exports = { SendError, NotCommitted, UnknownOutcome, encode, messageOf };
