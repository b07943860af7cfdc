// Loads the modules of Node.js that the library uses.
//
// A bundle in ES module format cannot call require, so we prefer process.getBuiltinModule, and fall back to require only
// in runtimes that lack it, such as Deno 2.0. The names are literals because bundlers warn about computed ones.
"use strict";

/** @type {{ getBuiltinModule?: (name: string) => never }} */
const runtime = /** @type {any} */ (process);

module.exports = {
  crypto: runtime.getBuiltinModule?.("node:crypto") ?? require("node:crypto"),
  http: runtime.getBuiltinModule?.("node:http") ?? require("node:http"),
  https: runtime.getBuiltinModule?.("node:https") ?? require("node:https"),
  net: runtime.getBuiltinModule?.("node:net") ?? require("node:net"),
  timers: runtime.getBuiltinModule?.("node:timers/promises") ?? require("node:timers/promises"),
  tls: runtime.getBuiltinModule?.("node:tls") ?? require("node:tls"),
  util: runtime.getBuiltinModule?.("node:util") ?? require("node:util"),
};
