// One request to one address, and the meaning of its response.
"use strict";
/** @import { Problem, ProducerOptions } from "../penstock" */

const http = require("node:http");
const https = require("node:https");
const { messageOf } = require("./event.js");

const CONNECT_TIMEOUT_MS = 3000;
const MAX_TIMEOUT_MS = 2e9; // setTimeout turns a much longer one into 1 ms
const MAX_RESPONSE = 16 << 20;
const PROBLEM_PREFIX = "urn:penstock:problem:";

/**
 * @typedef {{ position: string, duplicate_of?: string, conflict?: boolean, poisoned?: boolean }} Result
 * @typedef {{ results: Result[], node: string, leader: string }} Success
 * @typedef {object} Failure
 * @property {string} reason
 * @property {boolean} unknown the request may be committed
 * @property {Problem} [problem]
 * @property {number} [ordinal] of the event at fault
 * @property {number} [retryAfterMs]
 */

// It never retries a request, and follows no redirect.
class Connection {
  #path;
  #headers;
  #timeoutMs;
  #plain = new http.Agent({ keepAlive: true });
  #secure;

  /** @param {ProducerOptions} options @param {number} timeoutMs */
  constructor({ channel, token, tls }, timeoutMs) {
    if (token && /[^ -~]/.test(token)) {
      throw new TypeError("the token has a line break or another character that is not printable ASCII");
    }
    this.#path = `/v1/channels/${encodeURIComponent(channel)}/events?detail=1`;
    this.#headers = { "content-type": "application/cloudevents-batch+json", ...(token && { authorization: `Bearer ${token}` }) };
    this.#timeoutMs = Math.min(timeoutMs, MAX_TIMEOUT_MS);
    this.#secure = new https.Agent({ ...tls, keepAlive: true });
  }

  /** @param {string} origin @param {string} body @param {number} events @returns {Promise<Success | Failure>} */
  async post(origin, body, events) {
    const progress = { connected: false };
    try {
      const { response, text } = await this.#exchange(origin, body, progress);
      const status = response.statusCode ?? 0;
      return status >= 200 && status < 300 ? success(response, text, events) : rejection(response, status, text);
    } catch (error) {
      return { reason: messageOf(error), unknown: progress.connected };
    }
  }

  // Also ends the request under way.
  close() {
    this.#plain.destroy();
    this.#secure.destroy();
  }

  /**
   * @param {string} origin @param {string} body @param {{ connected: boolean }} progress
   * @returns {Promise<{ response: http.IncomingMessage, text: string }>}
   */
  #exchange(origin, body, progress) {
    const secure = origin.startsWith("https:");
    const options = { method: "POST", path: this.#path, headers: this.#headers, agent: secure ? this.#secure : this.#plain };
    const request = (secure ? https : http).request(origin, options);
    request.on("socket", (socket) => {
      if (request.reusedSocket) progress.connected = true;
      else socket.once(secure ? "secureConnect" : "connect", () => (progress.connected = true));
    });
    /** @type {NodeJS.Timeout[]} */
    let timers = [];
    return new Promise((resolve, reject) => {
      /** @param {string} reason */
      const giveUp = (reason) => {
        reject(new Error(reason));
        request.destroy();
      };
      timers = [
        setTimeout(giveUp, this.#timeoutMs, "timed out"),
        setTimeout(() => progress.connected || giveUp("timed out while connecting"), CONNECT_TIMEOUT_MS),
      ];
      request.on("error", reject);
      request.on("response", (response) => {
        /** @type {Buffer[]} */
        const chunks = [];
        let size = 0;
        response.on("data", (chunk) => {
          chunks.push(chunk);
          if ((size += chunk.length) > MAX_RESPONSE) giveUp("the response is too large");
        });
        response.on("error", reject);
        response.on("end", () => {
          resolve({ response, text: Buffer.concat(chunks).toString() });
          if (!request.writableFinished) request.destroy(); // a 413 can come before the end of the upload
        });
      });
      request.end(body);
    }).finally(() => timers.forEach(clearTimeout));
  }
}

/**
 * A 200 counts only if it has a result for each event, which the page of a proxy has not.
 * @param {http.IncomingMessage} response @param {string} text @param {number} events @returns {Success}
 */
function success({ headers }, text, events) {
  const results = parse(text)?.events;
  if (!Array.isArray(results) || results.length !== events || !results.every((r) => typeof r?.position === "string")) {
    throw new Error(`the response lacks the results of ${events} events`);
  }
  return { results, node: String(headers["penstock-node"] ?? ""), leader: String(headers["penstock-leader"] ?? "") };
}

/** @param {http.IncomingMessage} response @param {number} status @param {string} text @returns {Failure} */
function rejection({ headers, statusMessage }, status, text) {
  const wait = headers["retry-after"] ?? "";
  const retryAfterMs = Math.max(0, (/^\d+$/.test(wait) ? Number(wait) * 1000 : Date.parse(wait) - Date.now()) || 0);
  const fields = parse(text);
  if (typeof fields?.type !== "string" || !fields.type.startsWith(PROBLEM_PREFIX)) {
    const problem = { status, kind: "", detail: text.slice(0, 200).trim().split("\n")[0] };
    const unknown = status >= 500 || status === 408; // a proxy does not know what the node did
    return { reason: `${status} ${statusMessage}: ${problem.detail}`, unknown, problem, retryAfterMs };
  }
  const problem = { status, kind: fields.type.slice(PROBLEM_PREFIX.length), detail: fields.detail ?? "" };
  const unknown = fields.committed === "unknown" || problem.kind === "unknown-outcome";
  return { reason: `${status} ${problem.kind}: ${problem.detail}`, unknown, problem, ordinal: fields.ordinal, retryAfterMs };
}

/** @param {string} text */
function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

module.exports = { Connection };
