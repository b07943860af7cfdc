// The producer sends one request at a time, always with the oldest events, which keeps them in order.
"use strict";
/** @import { CancelTarget, Event, ProducerOptions, WaitOptions } from "../penstock" */
/** @import { Failure, Success } from "./connection.js" */

const { crypto, timers } = require("./builtins.js");
const { Cancellation } = require("./cancel.js");
const { Connection } = require("./connection.js");
const { NotCommitted, encode, messageOf } = require("./event.js");
const { Pacer } = require("./pacer.js");
const { Pending, Queue } = require("./queue.js");
const { Route, concernsOneNode } = require("./route.js");
const { Unseen } = require("./unseen.js");

// The limits of one request. They are well below a node's defaults.
const REQUEST_EVENTS = 1000;
const REQUEST_BYTES = 1 << 20;
const CLOSED = "the producer is closed";

class Producer {
  #source;
  #onRetry;
  #route;
  #newConnection;
  #connection;
  #queue;
  #unseen = new Unseen();
  #pacer = new Pacer();
  // The size limits of the next request, which shrink after failures as client/sender.go explains.
  #events = REQUEST_EVENTS;
  #bodyBytes = REQUEST_BYTES;
  #sending = false;
  /** @type {NodeJS.Timeout | undefined} */
  #pause;
  /** Set by close. @type {Promise<void> | undefined} */
  #drained;
  #noteDrained = () => {};

  /** @param {ProducerOptions} options */
  constructor(options) {
    const { maxEvents = 10_000, maxBytes = 16 << 20, requestTimeoutMs = 15_000, retryForMs = 300_000 } = options;
    if (!(Math.min(maxEvents, maxBytes, requestTimeoutMs, retryForMs) > 0)) {
      throw new RangeError("maxEvents, maxBytes, requestTimeoutMs and retryForMs must be positive");
    }

    this.#source = options.source;
    this.#onRetry = options.onRetry;
    this.#route = new Route(options.addresses, options.tls !== undefined);

    const settings = { ...options };
    this.#newConnection = () => new Connection(settings, requestTimeoutMs);
    this.#connection = this.#newConnection();

    this.#queue = new Queue({ maxEvents, maxBytes, retryForMs }, () => this.#proceed());
  }

  /** @param {Event} event @param {WaitOptions} [options] */
  async send(event, options) {
    const { pending, queued } = this.#submit(event, options);

    // Only the outcome of a queued event has to wait for the event loop anyway.
    return queued ? pending.receipt : pending.receipt.finally(() => this.#pacer.shareEventLoop());
  }

  /** @param {Event} event @param {WaitOptions} [options] */
  async enqueue(event, options) {
    const { pending, admitted } = this.#submit(event, options);
    const receipt = this.#unseen.watch(pending.receipt);
    await admitted;
    await this.#pacer.shareEventLoop();
    return { receipt };
  }

  /** @param {Event} event @param {WaitOptions} [options] */
  #submit(event, { signal } = {}) {
    const id = event.id ?? "";
    const pending = new Pending(id === "" ? crypto.randomUUID() : id, signal);
    const admitted = new Promise((resolve) => (pending.admit = () => resolve(undefined)));

    try {
      if (this.#drained) throw new Error(CLOSED);
      pending.text = encode(event, pending.id, this.#source);
      pending.bytes = Buffer.byteLength(pending.text);
      this.#queue.add(pending);
    } catch (error) {
      this.#queue.fail(pending, messageOf(error));
      return { pending, admitted, queued: false };
    }
    return { pending, admitted, queued: true };
  }

  /** @param {CancelTarget} target @param {WaitOptions} [options] */
  async cancel({ id, idempotencyKey, source }, { signal } = {}) {
    if (!id === !idempotencyKey) throw new TypeError("want either id or idempotencyKey, as in cancel({ id })");
    const name = id || idempotencyKey || "";
    if (this.#drained) throw new NotCommitted(`not committed: ${CLOSED}`, name);

    const request = { source: source || this.#source, id, idempotency_key: idempotencyKey };
    const sends = id && request.source === this.#source ? this.#queue.receiptsOf(id) : [];
    const cancellation = new Cancellation(name, request, this.#route.copy(), this.#newConnection());
    return cancellation.run(sends, signal, (reason) => void this.#notifyRetry(reason));
  }

  /** @param {WaitOptions} [options] */
  async close({ signal } = {}) {
    this.#drained ??= new Promise((resolve) => (this.#noteDrained = resolve));

    let left = 0;
    const abandon = () => {
      left = this.#queue.size;
      this.#queue.abandon(CLOSED);
    };
    if (signal?.aborted) abandon();
    signal?.addEventListener("abort", abandon);

    this.#proceed();
    await this.#drained;

    signal?.removeEventListener("abort", abandon);
    this.#connection.close();

    const unseen = this.#unseen.take();
    if (left > 0) {
      const others = unseen ? `; ${unseen.message}` : "";
      throw new Error(`close producer: gave up ${left} events${others}`, { cause: signal?.reason });
    }
    if (unseen) throw unseen;
  }

  // Starts the next request, unless one is in flight or the address is backing off.
  #proceed() {
    if (this.#queue.size === 0) {
      clearTimeout(this.#pause); // A pending timer would keep the process alive.
      this.#pause = undefined;
      this.#noteDrained();
      return;
    }

    if (this.#sending || this.#pause) return;
    const wait = this.#route.waitMs();
    if (wait <= 0) {
      void this.#request();
      return;
    }

    this.#pause = setTimeout(() => {
      this.#pause = undefined;
      this.#proceed();
    }, wait);
  }

  async #request() {
    const { batch, size, body } = this.#queue.take(this.#events, this.#bodyBytes);
    if (batch.length === 0) return;

    const began = performance.now();
    const address = this.#route.current;
    this.#sending = true;
    const response = await this.#connection.post(address, body, batch.length, this.#route.mayLeave());

    for (const event of batch) {
      event.sending = false;
      if ("unknown" in response && response.unknown) event.unknownSince = Math.min(event.unknownSince, began);
    }

    if ("results" in response) {
      this.#commit(batch, response);
      // Yield to the event loop, so that callers that send in a loop can all get their events into the next request.
      await timers.setImmediate();
    } else if (this.#handleFailure(batch, size, response) && this.#queue.size > 0) {
      this.#queue.lastFailure = `${address.origin}: ${response.reason}`;
      void this.#notifyRetry(this.#queue.lastFailure);
    }

    this.#sending = false;
    this.#proceed();
  }

  /** Calls onRetry and catches its errors, because a crash would lose the buffered events. @param {string} reason */
  async #notifyRetry(reason) {
    try {
      await this.#onRetry?.(reason);
    } catch (error) {
      process.emitWarning(`penstock: onRetry failed: ${messageOf(error)}`);
    }
  }

  /** @param {Pending[]} batch @param {Success} response */
  #commit(batch, { results, node, leader }) {
    this.#route.succeeded(node, leader);
    this.#queue.lastFailure = "";
    this.#events = Math.min(2 * this.#events, REQUEST_EVENTS);

    batch.forEach((event, i) => {
      const { position, duplicate_of, conflict, poisoned = false } = results[i];
      if (conflict) this.#queue.fail(event, "the channel has another event with this id");
      else this.#queue.commit(event, { id: event.id, position, duplicate: duplicate_of !== undefined, poisoned });
    });
  }

  /**
   * Handles a failed request. Returns whether all its events stay in the queue.
   * @param {Pending[]} batch @param {number} size @param {Failure} failure
   */
  #handleFailure(batch, size, { reason, unknown, problem, ordinal = -1, retryAfterMs = 0 }) {
    const half = Math.max(batch.length >> 1, 1);

    if (unknown || !problem || concernsOneNode(problem.status)) {
      // The node may be down or full, so try the next one.
      this.#events = half;
      this.#route.backOff(retryAfterMs);
      this.#route.next();
    } else if (Number.isInteger(ordinal) && batch[ordinal]) {
      // The node has named the invalid event, so only that one fails.
      this.#events = half;
      this.#queue.fail(batch[ordinal], reason, problem);
      return false;
    } else if (problem.status === 429) {
      // Stay with this node, because moving on would only spread the overload.
      this.#events = half;
      this.#route.backOff(retryAfterMs);
    } else if (problem.status === 413 && batch.length > 1) {
      this.#bodyBytes = size >> 1;
    } else if (problem.status === 400 && batch.length > 1) {
      // Halve the request until the invalid event is alone.
      this.#events = half;
    } else {
      this.#events = Math.min(2 * this.#events, REQUEST_EVENTS);
      for (const event of batch) this.#queue.fail(event, reason, problem);
      return false;
    }
    return true;
  }
}

module.exports = { Producer };
