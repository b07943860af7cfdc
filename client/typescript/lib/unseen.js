// Counts the failures that nobody has looked at, so that closing a producer can report them.
"use strict";

const MAX_EXAMPLES = 16;

/**
 * A promise that notices when somebody asks for its outcome. Awaiting a subclass of Promise calls its then.
 * @template T @extends {Promise<T>}
 */
class Watched extends Promise {
  look = () => {};

  static get [Symbol.species]() {
    return Promise;
  }

  /** @type {Promise<T>["then"]} */
  then(fulfilled, rejected) {
    this.look();
    return super.then(fulfilled, rejected);
  }
}

class Unseen {
  #count = 0;
  /** @type {Set<unknown>} */
  #examples = new Set();

  /**
   * Returns a promise with the same outcome. Its failure counts as unseen until somebody asks for it, which may happen much
   * later, so it never causes an unhandled rejection.
   * @template T @param {Promise<T>} outcome @returns {Promise<T>}
   */
  watch(outcome) {
    let seen = false;
    let uncount = () => {};

    /** @type {Watched<T>} */
    const watched = new Watched((resolve, reject) =>
      outcome.then(resolve, (error) => {
        if (!seen) uncount = this.#add(error);
        reject(error);
      }),
    );
    watched.catch(() => {});

    watched.look = () => {
      if (!seen) uncount();
      seen = true;
    };
    return watched;
  }

  /** Counts a failure, and returns the function that takes that back. @param {unknown} error */
  #add(error) {
    this.#count++;
    if (this.#examples.size < MAX_EXAMPLES) this.#examples.add(error);

    return () => {
      this.#count--;
      this.#examples.delete(error);
    };
  }

  /** Returns an error that counts the unseen failures, if there are any. It reports each only once. */
  take() {
    const count = this.#count;
    const [cause] = this.#examples;
    this.#count = 0;
    this.#examples.clear();
    if (count <= 0) return undefined;

    const first = cause instanceof Error ? `; the first: ${cause.message}` : "";
    return new Error(`close producer: ${count} events have failed, and nobody has looked at their results${first}`, {
      cause,
    });
  }
}

module.exports = { Unseen };
