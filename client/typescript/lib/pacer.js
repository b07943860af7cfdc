// Keeps a loop of calls from holding up the event loop. Awaiting a promise that has already settled runs only microtasks,
// so timers and sockets would wait until the loop of calls ends.
"use strict";

const { timers } = require("./builtins.js");

// How long calls may go on in one turn of the event loop. Suspending every call instead would limit a busy program to one
// event for each turn.
const TURN_MS = 5;

class Pacer {
  /** All callers share the time of a turn, so it doesn't grow with their number. @type {Promise<void> | undefined} */
  #nextTurn;
  #turnEnds = 0;

  /**
   * Returns a promise of the event loop's next turn, if the current turn has used up its time.
   * @returns {Promise<void> | undefined}
   */
  shareEventLoop() {
    if (!this.#nextTurn) {
      this.#turnEnds = performance.now() + TURN_MS;
      this.#nextTurn = timers.setImmediate().then(() => (this.#nextTurn = undefined));
    }
    return performance.now() >= this.#turnEnds ? this.#nextTurn : undefined;
  }
}

module.exports = { Pacer };
