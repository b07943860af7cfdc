// One request to one address, and the meaning of its response.
"use strict";
/** @import { Problem, ProducerOptions } from "../penstock" */
/** @import { Proxy } from "./proxy.js" */

const http = require("node:http");
const https = require("node:https");
const { messageOf } = require("./event.js");
const { TunnelAgent } = require("./proxy.js");

const CONNECT_TIMEOUT_MS = 3000;
const MAX_TIMEOUT_MS = 2e9; // setTimeout turns a much longer one into 1 ms
const MAX_RESPONSE = 16 << 20;
const MAX_FOREIGN = 200;
const TOKEN_PIECE = 8;
const PROBLEM_PREFIX = "urn:penstock:problem:";
const REUSED_ID = `${PROBLEM_PREFIX}reused-id`;

/**
 * @typedef {{ origin: string, proxy: Proxy | undefined }} Address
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
  #token;
  #tls;
  /** By origin. @type {Map<string, http.Agent>} */
  #agents = new Map();

  /** @param {ProducerOptions} options @param {number} timeoutMs */
  constructor({ channel, token, tls }, timeoutMs) {
    if (token && /[^ -~]/.test(token)) {
      throw new TypeError("the token has a line break or another character that is not printable ASCII");
    }
    this.#path = `/v1/channels/${encodeURIComponent(channel)}/events?detail=1`;
    this.#headers = { "content-type": "application/cloudevents-batch+json", ...(token && { authorization: `Bearer ${token}` }) };
    this.#timeoutMs = Math.min(timeoutMs, MAX_TIMEOUT_MS);
    this.#token = token ?? "";
    this.#tls = { ...tls };
  }

  /** @param {Address} address @param {string} body @param {number} events @returns {Promise<Success | Failure>} */
  async post(address, body, events) {
    const progress = { connected: false };
    try {
      const { response, text } = await this.#exchange(address, body, progress);
      const status = response.statusCode ?? 0;
      if (status >= 200 && status < 300) return success(response, text, events);

      // Every event is a conflict, and ends as it would have in a 200.
      if (parse(text)?.type === REUSED_ID) return withResults(response, Array(events).fill({ conflict: true }));

      return rejection(response, status, text, this.#token);
    } catch (error) {
      return { reason: foreign(messageOf(error), this.#token), unknown: progress.connected };
    }
  }

  // Also ends the request under way.
  close() {
    for (const agent of this.#agents.values()) agent.destroy();
  }

  /** @param {Address} address */
  #agentFor({ origin, proxy }) {
    if (!this.#agents.has(origin)) {
      const options = { ...this.#tls, keepAlive: true };
      const { Agent } = origin.startsWith("https:") ? https : http;
      this.#agents.set(origin, proxy ? new TunnelAgent(options, proxy, CONNECT_TIMEOUT_MS) : new Agent(options));
    }
    return this.#agents.get(origin);
  }

  /**
   * @param {Address} address @param {string} body @param {{ connected: boolean }} progress
   * @returns {Promise<{ response: http.IncomingMessage, text: string }>}
   */
  #exchange(address, body, progress) {
    const secure = address.origin.startsWith("https:");
    const options = { method: "POST", path: this.#path, headers: this.#headers, agent: this.#agentFor(address) };
    const request = (secure ? https : http).request(address.origin, options);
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
function success(response, text, events) {
  const results = parse(text)?.events;
  if (!Array.isArray(results) || results.length !== events || !results.every((r) => typeof r?.position === "string")) {
    throw new Error(`the response lacks the results of ${events} events`);
  }
  return withResults(response, results);
}

/** @param {http.IncomingMessage} response @param {Result[]} results @returns {Success} */
function withResults({ headers }, results) {
  return { results, node: String(headers["penstock-node"] ?? ""), leader: String(headers["penstock-leader"] ?? "") };
}

/** @param {http.IncomingMessage} response @param {number} status @param {string} text @param {string} token @returns {Failure} */
function rejection({ headers, statusMessage = "" }, status, text, token) {
  const wait = headers["retry-after"] ?? "";
  const retryAfterMs = Math.max(0, (/^\d+(\.\d+)?$/.test(wait) ? Number(wait) * 1000 : Date.parse(wait) - Date.now()) || 0);
  const fields = parse(text);
  if (typeof fields?.type !== "string" || !fields.type.startsWith(PROBLEM_PREFIX)) {
    const problem = { status, kind: "", detail: foreign(text, token) };
    const unknown = status >= 500 || status === 408; // a proxy does not know what the node did
    return { reason: `${status} ${foreign(statusMessage, token)}: ${problem.detail}`, unknown, problem, retryAfterMs };
  }
  const problem = { status, kind: fields.type.slice(PROBLEM_PREFIX.length), detail: fields.detail ?? "" };
  const unknown = fields.committed === "unknown" || problem.kind === "unknown-outcome";
  return { reason: `${status} ${problem.kind}: ${problem.detail}`, unknown, problem, ordinal: fields.ordinal, retryAfterMs };
}

/**
 * Returns the start of a text that is not from a node, without the token. client/errors.go gives the reasons.
 * @param {string} text @param {string} token
 */
function foreign(text, token) {
  const line = text.trim().slice(0, MAX_FOREIGN + TOKEN_PIECE).split("\n")[0].trimEnd();
  const shown = line.split("");
  const piece = Math.min(token.length, TOKEN_PIECE);
  for (let at = 0; at + piece <= line.length; at++) {
    if (token.includes(line.slice(at, at + piece))) shown.fill("*", at, at + piece);
  }
  return shown.slice(0, MAX_FOREIGN).join("");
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
