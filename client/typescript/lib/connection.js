// Sends a single HTTP request to a node, and interprets the response.
"use strict";
/** @import { Agent, IncomingMessage } from "node:http" */
/** @import { CancelStatus, Problem, ProducerOptions } from "../penstock" */
/** @import { Proxy } from "./proxy.js" */

const { http, https } = require("./builtins.js");
const { messageOf } = require("./event.js");
const { watch } = require("./probe.js");
const { TunnelAgent, TunnelError } = require("./proxy.js");

const CONNECT_TIMEOUT_MS = 3000;
const MAX_TIMEOUT_MS = 2e9; // setTimeout treats delays of 2^31 ms or more as 1 ms.
const MAX_RESPONSE = 16 << 20;
const MAX_UNTRUSTED_TEXT = 200;
const TOKEN_PIECE = 8;
const PROBLEM_PREFIX = "urn:penstock:problem:";
const REUSED_ID = `${PROBLEM_PREFIX}reused-id`;

// The endpoints below the path of a channel.
const EVENTS = {
  path: "/events?detail=1",
  headers: { "content-type": "application/cloudevents-batch+json", prefer: "return=minimal" },
};
const CANCEL = { path: "/cancel", headers: { "content-type": "application/json" } };

/**
 * @typedef {{ origin: string, proxy: Proxy | undefined, leftAt: number }} Address
 * @typedef {{ position: string, duplicate_of?: string, conflict?: boolean, poisoned?: boolean }} Result
 * @typedef {{ results: Result[], node: string, leader: string }} Success
 * @typedef {object} Failure
 * @property {string} reason
 * @property {boolean} unknown the request may be committed
 * @property {Problem} [problem]
 * @property {number} [ordinal] the index of the rejected event in the request
 * @property {number} [retryAfterMs]
 */

// An HTTP connection that neither retries a request nor follows a redirect.
class Connection {
  #path;
  #headers;
  #timeoutMs;
  #token;
  #tls;
  /** One agent for each origin. @type {Map<string, Agent>} */
  #agents = new Map();

  /** @param {ProducerOptions} options @param {number} timeoutMs */
  constructor({ channel, token, tls }, timeoutMs) {
    if (token && /[^ -~]/.test(token)) {
      throw new TypeError("the token has a line break or another character that is not printable ASCII");
    }

    this.#path = `/v1/channels/${encodeURIComponent(channel)}`;
    this.#headers = token ? { authorization: `Bearer ${token}` } : {};
    this.#timeoutMs = Math.min(timeoutMs, MAX_TIMEOUT_MS);
    this.#token = token ?? "";
    this.#tls = { ...tls };
  }

  /**
   * @param {Address} address @param {string} body @param {number} events @param {boolean} mayLeave
   * @returns {Promise<Success | Failure>}
   */
  async post(address, body, events, mayLeave) {
    const progress = { unsent: true };
    try {
      const { response, text } = await this.#exchange(address, EVENTS, body, mayLeave, progress);
      const status = response.statusCode ?? 0;
      if (status >= 200 && status < 300) return success(response, text, events);

      // Every event is a conflict, so report each one as a 200 response would.
      if (parse(text)?.type === REUSED_ID) return withResults(response, Array(events).fill({ conflict: true }));

      return rejection(response, status, text, this.#token);
    } catch (error) {
      return { reason: sanitize(messageOf(error), this.#token), unknown: !progress.unsent };
    }
  }

  /**
   * @param {Address} address @param {string} body @param {boolean} mayLeave
   * @returns {Promise<{ statuses: Record<string, CancelStatus> } | Failure>}
   */
  async cancel(address, body, mayLeave) {
    const progress = { unsent: true };
    try {
      const { response, text } = await this.#exchange(address, CANCEL, body, mayLeave, progress);
      const status = response.statusCode ?? 0;
      if (status >= 200 && status < 300) return { statuses: statusesOf(text) };
      return rejection(response, status, text, this.#token);
    } catch (error) {
      return { reason: sanitize(messageOf(error), this.#token), unknown: !progress.unsent };
    }
  }

  // Closes all sockets, which also aborts any request in flight.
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
   * @param {Address} address @param {typeof EVENTS | typeof CANCEL} endpoint @param {string} body @param {boolean} mayLeave
   * @param {{ unsent: boolean }} progress unsent is true only while we can prove that the node has received nothing
   * @returns {Promise<{ response: IncomingMessage, text: string }>}
   */
  #exchange(address, endpoint, body, mayLeave, progress) {
    const secure = address.origin.startsWith("https:");
    const headers = { ...endpoint.headers, ...this.#headers };
    const options = { method: "POST", headers, agent: this.#agentFor(address) };

    const request = (secure ? https : http).request(address.origin + this.#path + endpoint.path, options);

    // From here on, assume that the node may commit the request, unless we see that there is no connection yet. The lack
    // of a socket event proves nothing, because runtimes that build node:http on fetch don't report on their sockets.
    progress.unsent = false;
    request.on("socket", (socket) => {
      const inHandshake = "secureConnecting" in socket && socket.secureConnecting;
      if (request.reusedSocket || !(socket.connecting || inHandshake)) return;

      progress.unsent = true;
      socket.once(secure ? "secureConnect" : "connect", () => (progress.unsent = false));
    });
    request.on("error", (/** @type {NodeJS.ErrnoException} */ error) => {
      if (error instanceof TunnelError || error.syscall === "connect") progress.unsent = true;
    });

    /** @type {NodeJS.Timeout[]} */
    let timers = [];
    let stopWatching = () => {};
    return new Promise((resolve, reject) => {
      /** @param {string} reason */
      const giveUp = (reason) => {
        reject(new Error(reason));
        request.destroy();
      };
      timers = [
        setTimeout(giveUp, this.#timeoutMs, "timed out"),
        setTimeout(() => progress.unsent && giveUp("timed out while connecting"), CONNECT_TIMEOUT_MS),
      ];

      if (mayLeave) {
        stopWatching = watch(address.origin, options.agent, () => {
          address.leftAt = performance.now();
          giveUp("the node responded to neither the request nor a probe");
        });
      }

      request.on("error", reject);
      request.on("response", (response) => {
        /** @type {Buffer[]} */
        const chunks = [];
        let size = 0;
        response.on("data", (chunk) => {
          chunks.push(chunk);
          size += chunk.length;
          if (size > MAX_RESPONSE) giveUp("the response is too large");
        });

        response.on("error", reject);
        response.on("end", () => {
          resolve({ response, text: Buffer.concat(chunks).toString() });
          if (!request.writableFinished) request.destroy(); // a 413 can come before the end of the upload
        });
      });

      request.end(body);
    }).finally(() => {
      timers.forEach(clearTimeout);
      stopWatching();
    });
  }
}

/**
 * Parses a successful response. It must have a result for each event, because a proxy may also respond with 200.
 * @param {IncomingMessage} response @param {string} text @param {number} events @returns {Success}
 */
function success(response, text, events) {
  const fields = parse(text);
  const results = fields?.events ?? resultsOfShortForm(fields ?? {}, events);
  if (!Array.isArray(results) || results.length !== events || !results.every((r) => typeof r?.position === "string")) {
    throw new Error(`the response lacks the results of ${events} events`);
  }
  return withResults(response, results);
}

/**
 * Expands a response that has only the first position, which means that all events are new and valid.
 * @param {{ first?: unknown, accepted?: unknown }} fields @param {number} events @returns {Result[]}
 */
function resultsOfShortForm({ first, accepted }, events) {
  const position = typeof first === "string" && /^(\d+)\.(\d+)$/.exec(first);
  if (!position || accepted !== events) return [];

  // The index stays a string, because it may be too large for a number.
  const [, index, ordinal] = position;
  return Array.from({ length: events }, (_, i) => ({ position: `${index}.${Number(ordinal) + i}` }));
}

/** Parses the emitters' statuses. There must be at least one, because a proxy may also respond with 200. @param {string} text */
function statusesOf(text) {
  const emitters = parse(text)?.emitters;
  if (!Array.isArray(emitters) || emitters.length === 0) throw new Error("the response has no emitters");
  return Object.fromEntries(emitters.map(({ emitter, status }) => [emitter, status]));
}

/** @param {IncomingMessage} response @param {Result[]} results @returns {Success} */
function withResults({ headers }, results) {
  return { results, node: String(headers["penstock-node"] ?? ""), leader: String(headers["penstock-leader"] ?? "") };
}

/** @param {IncomingMessage} response @param {number} status @param {string} text @param {string} token @returns {Failure} */
function rejection({ headers, statusMessage = "" }, status, text, token) {
  const wait = headers["retry-after"] ?? "";
  const isSeconds = /^\d+(\.\d+)?$/.test(wait);
  const waitMs = isSeconds ? Number(wait) * 1000 : Date.parse(wait) - Date.now();
  const retryAfterMs = Math.max(0, waitMs || 0);

  const fields = parse(text);
  if (typeof fields?.type !== "string" || !fields.type.startsWith(PROBLEM_PREFIX)) {
    const problem = { status, kind: "", detail: sanitize(text, token) };
    const unknown = status >= 500 || status === 408; // a proxy does not know what the node did
    return { reason: `${status} ${sanitize(statusMessage, token)}: ${problem.detail}`, unknown, problem, retryAfterMs };
  }

  const problem = { status, kind: fields.type.slice(PROBLEM_PREFIX.length), detail: fields.detail ?? "" };
  const unknown = fields.committed === "unknown" || problem.kind === "unknown-outcome";
  return {
    reason: `${status} ${problem.kind}: ${problem.detail}`,
    unknown,
    problem,
    ordinal: fields.ordinal,
    retryAfterMs,
  };
}

/**
 * Shortens untrusted text and redacts the token from it, because a proxy's error page may quote the request.
 * @param {string} text @param {string} token
 */
function sanitize(text, token) {
  const line = text
    .trim()
    .slice(0, MAX_UNTRUSTED_TEXT + TOKEN_PIECE)
    .split("\n")[0]
    .trimEnd();

  // Mask every piece of the token, in case a proxy has quoted only a part of it.
  const shown = line.split("");
  const piece = Math.min(token.length, TOKEN_PIECE);
  for (let at = 0; at + piece <= line.length; at++) {
    if (token.includes(line.slice(at, at + piece))) shown.fill("*", at, at + piece);
  }
  return shown.slice(0, MAX_UNTRUSTED_TEXT).join("");
}

/** @param {string} text */
function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

exports.Connection = Connection;
