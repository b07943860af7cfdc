// Chooses the address for each request. Responses name nodes only by id, so they can't redirect to an unlisted address.
"use strict";

const { proxyFor } = require("./proxy.js");

const FIRST_PAUSE_MS = 100;
const MAX_PAUSE_MS = 3000;
const MAX_RETRY_AFTER_MS = 30_000;
// How long the search for the leader avoids a failed address, because trying an unreachable one delays events by seconds.
// The time doubles with each further failure, up to four times.
const FIRST_AVOIDANCE_MS = 30_000;
// A producer must not return to a vanished leader while the other nodes elect a new one.
const SKIP_VANISHED_FOR_MS = 5000;
// We abandon a node at most once in this period, so that requests still succeed on a network that is too slow for probes.
const LEAVE_ONCE_IN_MS = 30_000;

class Address {
  node = ""; // the id of the node that last responded here
  failures = 0; // consecutive failures
  pausedUntil = 0; // no request is sent here before this time
  avoidUntil = 0; // the search for the leader skips it until this time
  leftAt = -Infinity; // when a request was last abandoned because the node had vanished

  /** @param {string} text @param {boolean} secure */
  constructor(text, secure) {
    // The error must not quote a password.
    if (text.includes("@")) throw new TypeError("an address has a user or a password: pass the token by itself");

    const full = text.includes("://") ? text : (secure ? "https://" : "http://") + text;
    if (!/^(http:\/\/[^/?#]+:\d+|https:\/\/[^/?#]+)\/?$/.test(full)) {
      throw new TypeError(`address "${text}": want host:port or http(s)://host:port`);
    }

    const url = new URL(full);
    this.text = text;
    this.origin = url.origin;
    this.proxy = proxyFor(url);
  }

  /** @param {number} ms */
  leftWithin(ms) {
    return performance.now() - this.leftAt < ms;
  }
}

class Route {
  #addresses;
  #secure;
  #at = 0;

  /** @param {string | readonly string[]} addresses @param {boolean} secure */
  constructor(addresses, secure) {
    const texts = typeof addresses === "string" ? addresses.split(/[\s,]+/).filter(Boolean) : addresses;
    if (!texts?.length) throw new TypeError("no address given");

    this.#secure = secure;
    this.#addresses = texts.map((text) => new Address(text, secure));
  }

  get current() {
    return this.#addresses[this.#at];
  }

  // Returns an independent route that begins at the same address.
  copy() {
    const other = new Route(
      this.#addresses.map((address) => address.text),
      this.#secure,
    );
    other.#at = this.#at;
    return other;
  }

  waitMs() {
    return this.current.pausedUntil - performance.now();
  }

  // Moves to the next address whose node has not just vanished.
  next() {
    for (let tried = 0; tried < this.#addresses.length; tried++) {
      this.#at = (this.#at + 1) % this.#addresses.length;
      if (!this.current.leftWithin(SKIP_VANISHED_FOR_MS)) return;
    }
  }

  // Reports whether the current request may be abandoned, which requires another address that is worth trying.
  mayLeave() {
    const candidates = this.#addresses.filter((address) => !address.leftWithin(LEAVE_ONCE_IN_MS));
    return candidates.length > 1 && candidates.includes(this.current);
  }

  /**
   * Backs off from the current address, with jitter so that clients with the same Retry-After don't retry together.
   * @param {number} retryAfterMs
   */
  backOff(retryAfterMs) {
    const address = this.current;
    const backoff = Math.min(FIRST_PAUSE_MS * 2 ** address.failures, MAX_PAUSE_MS);
    address.pausedUntil =
      performance.now() + Math.min(retryAfterMs, MAX_RETRY_AFTER_MS) + (backoff * (1 + Math.random())) / 2;
    address.avoidUntil = address.pausedUntil + FIRST_AVOIDANCE_MS * 2 ** Math.min(address.failures, 4);
    address.failures++;
  }

  /**
   * Moves to the leader's address, or else to one whose node is not known yet.
   * @param {string} node @param {string} leader
   */
  succeeded(node, leader) {
    Object.assign(this.current, { node, failures: 0, avoidUntil: 0 });
    if (leader === "" || leader === node) return;

    // An address whose node is still unknown may turn out to be the leader.
    for (const wanted of [leader, ""]) {
      const at = this.#addresses.findIndex(
        (address) => address.node === wanted && performance.now() > address.avoidUntil,
      );
      if (at >= 0) {
        this.#at = at;
        return;
      }
    }
  }
}

/**
 * Reports whether a status may describe only the node that sent it, so that another could accept the request.
 * @param {number} status
 */
function concernsOneNode(status) {
  return status === 408 || status === 503 || status === 507;
}

exports.Route = Route;
exports.concernsOneNode = concernsOneNode;
