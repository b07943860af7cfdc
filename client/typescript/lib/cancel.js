// Sends and retries the request that cancels a delayed event.
"use strict";
/** @import { CancelStatus, Problem } from "../penstock" */
/** @import { Connection } from "./connection.js" */
/** @import { Route } from "./route.js" */

const { timers } = require("./builtins.js");
const { NotCommitted, UnknownOutcome, messageOf } = require("./event.js");
const { concernsOneNode } = require("./route.js");

// A single call to cancel. It has its own route and connection, so cancelling and sending don't block each other.
class Cancellation {
  #id;
  #body;
  #route;
  #connection;
  #unknown = false; // some request may have cancelled the event
  #lastFailure = ""; // why the last request failed

  /** @param {string} id @param {object} request @param {Route} route @param {Connection} connection */
  constructor(id, request, route, connection) {
    this.#id = id;
    this.#body = JSON.stringify(request);
    this.#route = route;
    this.#connection = connection;
  }

  /**
   * Waits for the sends, and then retries until a node responds or the signal aborts.
   * @param {Promise<unknown>[]} sends @param {AbortSignal | undefined} signal @param {(reason: string) => void} onRetry
   */
  async run(sends, signal, onRetry) {
    let abort = () => {};
    const aborted = new Promise((resolve) => (abort = () => resolve(undefined)));
    signal?.addEventListener("abort", abort);

    try {
      // A cancellation that overtook its event would find nothing, and the event would be delivered.
      if (!signal?.aborted) await Promise.race([Promise.allSettled(sends), aborted]);

      while (!signal?.aborted) {
        const statuses = await this.#attempt(aborted);
        if (statuses) return statuses;
        if (signal?.aborted) break;

        onRetry(this.#lastFailure);
        await timers.setTimeout(Math.max(0, this.#route.waitMs()), undefined, { signal }).catch(() => {}); // The loop checks for an abort.
      }

      const reason = messageOf(signal?.reason);
      throw this.#error(this.#lastFailure ? `${reason} (the last request failed: ${this.#lastFailure})` : reason);
    } finally {
      signal?.removeEventListener("abort", abort);
      this.#connection.close();
    }
  }

  /**
   * Makes one request. Returns the statuses, or undefined if the request was aborted or should be retried.
   * @param {Promise<undefined>} aborted @returns {Promise<Record<string, CancelStatus> | undefined>}
   */
  async #attempt(aborted) {
    const address = this.#route.current;
    const request = this.#connection.cancel(address, this.#body, this.#route.mayLeave());
    const response = await Promise.race([request, aborted]);
    if (!response) {
      this.#unknown = true;
      return undefined;
    }
    if ("statuses" in response) return response.statuses;

    // A node also responds with 503 if it has reached only some of the emitters.
    const { reason, unknown, problem, retryAfterMs = 0 } = response;
    this.#unknown ||= unknown || problem?.status === 503;

    if (unknown || !problem || concernsOneNode(problem.status)) {
      this.#route.backOff(retryAfterMs);
      this.#route.next();
    } else if (problem.status === 429) {
      this.#route.backOff(retryAfterMs);
    } else {
      throw this.#error(reason, problem);
    }

    this.#lastFailure = `${address.origin}: ${reason}`;
    return undefined;
  }

  /** @param {string} reason @param {Problem} [problem] */
  #error(reason, problem) {
    if (this.#unknown) return new UnknownOutcome(`outcome unknown: ${reason}`, this.#id, problem);
    return new NotCommitted(`not committed: ${reason}`, this.#id, problem);
  }
}

module.exports = { Cancellation };
