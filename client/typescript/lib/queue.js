// Buffers events until they are committed or have failed.
"use strict";
/** @import { Problem, Receipt } from "../penstock" */

const { NotCommitted, UnknownOutcome, messageOf } = require("./event.js");

/** The queues that have events. @type {Set<Queue>} */
const busy = new Set();

// Buffered events normally keep the process alive. After process.exit or an uncaught error it is too late to send them,
// so we report how many are left.
process.on("exit", () => {
  for (const { size, lastFailure } of busy) {
    const cause = lastFailure && `; the last request failed: ${lastFailure}`;
    if (size > 0) console.error(`penstock: the program ends, and ${size} events have no receipt${cause}`);
  }
});

class Pending {
  text = "";
  bytes = 0;
  sending = false; // the event is part of the request in flight
  unknownSince = Infinity; // the start of its first request with an unknown outcome
  admit = () => {};
  /** @type {(receipt: Receipt) => void} */
  resolve = () => {};
  /** @type {(error: Error) => void} */
  reject = () => {};

  /** @param {string} id @param {AbortSignal | undefined} signal */
  constructor(id, signal) {
    this.id = id;
    this.signal = signal;
    /** @type {Promise<Receipt>} */
    this.receipt = new Promise((resolve, reject) => Object.assign(this, { resolve, reject }));
  }
}

class Queue {
  /** Oldest first, including the events in flight. @type {Set<Pending>} */
  #events = new Set();
  /** The calls that wait for capacity. @type {Set<Pending>} */
  #waiting = new Set();
  /** Events that share a signal share one listener, because adding many listeners is slow. @type {Map<AbortSignal, Set<Pending>>} */
  #signals = new Map();
  #bytes = 0;
  #limits;
  #changed;
  #admitting = false;
  lastFailure = ""; // why the last request failed

  /**
   * @param {{ maxEvents: number, maxBytes: number, retryForMs: number }} limits
   * @param {() => void} changed is called in a microtask after events were added or removed
   */
  constructor(limits, changed) {
    this.#limits = limits;
    this.#changed = changed;
  }

  get size() {
    return this.#events.size + this.#waiting.size;
  }

  /** Returns the receipts of the events with this id that have no outcome yet. @param {string} id */
  receiptsOf(id) {
    return [...this.#events, ...this.#waiting].filter((event) => event.id === id).map((event) => event.receipt);
  }

  /** @param {Pending} event */
  add(event) {
    const { signal, bytes } = event;
    const { maxBytes } = this.#limits;
    if (bytes > maxBytes)
      throw new RangeError(`the event has ${bytes} bytes, and the producer's maxBytes is ${maxBytes}`);

    if (signal) {
      signal.throwIfAborted();
      if (!this.#signals.has(signal)) signal.addEventListener("abort", this.#abort);
      this.#signals.set(signal, (this.#signals.get(signal) ?? new Set()).add(event));
    }

    this.#waiting.add(event);
    busy.add(this);
    this.#admitSoon();
  }

  /**
   * Returns the oldest events for a request, and its body. They stay in the queue.
   * @param {number} maxEvents @param {number} bodyBytes
   */
  take(maxEvents, bodyBytes) {
    const batch = [];
    const { retryForMs } = this.#limits;
    const now = performance.now();
    let size = 1;

    for (const event of this.#events) {
      if (now - event.unknownSince > retryForMs) {
        this.#giveUp(event, `not retried after ${retryForMs} ms, because the channel may have forgotten its id`);
        continue;
      }
      const tooLarge = batch.length > 0 && size + event.bytes + 1 > bodyBytes;
      if (batch.length === maxEvents || tooLarge) break;

      size += event.bytes + 1;
      event.sending = true;
      batch.push(event);
    }

    return { batch, size, body: `[${batch.map((event) => event.text).join()}]` };
  }

  /** @param {Pending} event @param {Receipt} receipt */
  commit(event, receipt) {
    this.#remove(event);
    event.resolve(receipt);
  }

  /**
   * Fails the event with UnknownOutcome if a request may have committed it, and otherwise with NotCommitted.
   * An event that already has an outcome keeps it.
   * @param {Pending} event @param {string} reason @param {Problem} [problem]
   */
  fail(event, reason, problem) {
    this.#remove(event);
    if (event.sending || event.unknownSince < Infinity) {
      event.reject(new UnknownOutcome(`outcome unknown: ${reason}`, event.id, problem));
    } else {
      event.reject(new NotCommitted(`not committed: ${reason}`, event.id, problem));
    }
  }

  /** @param {string} reason */
  abandon(reason) {
    for (const event of [...this.#events, ...this.#waiting]) this.#giveUp(event, reason);
  }

  /** @param {Pending} event @param {string} reason */
  #giveUp(event, reason) {
    this.fail(event, this.lastFailure ? `${reason} (the last request failed: ${this.lastFailure})` : reason);
  }

  /** @param {{ target: unknown }} abort */
  #abort = ({ target }) => {
    const signal = /** @type {AbortSignal} */ (target);
    for (const event of this.#signals.get(signal) ?? []) this.#giveUp(event, messageOf(signal.reason));
  };

  /** Removes the event, so that no later request includes it. @param {Pending} event */
  #remove(event) {
    if (this.#events.delete(event)) this.#bytes -= event.bytes;
    this.#waiting.delete(event);
    event.text = "";
    event.admit();

    const { signal } = event;
    const sharing = signal && this.#signals.get(signal);
    if (signal && sharing?.delete(event) && sharing.size === 0) {
      this.#signals.delete(signal);
      signal.removeEventListener("abort", this.#abort);
    }

    this.#admitSoon();
  }

  // Admits waiting events once per microtask, because starting to iterate over a Set is slow after many deletions.
  #admitSoon() {
    if (this.#admitting) return;
    this.#admitting = true;

    queueMicrotask(() => {
      this.#admitting = false;
      for (const event of this.#waiting) {
        if (this.#events.size >= this.#limits.maxEvents || this.#bytes + event.bytes > this.#limits.maxBytes) break;
        this.#waiting.delete(event);
        this.#events.add(event);
        this.#bytes += event.bytes;
        event.admit();
      }

      if (this.size === 0) busy.delete(this);
      this.#changed();
    });
  }
}

exports.Pending = Pending;
exports.Queue = Queue;
