// The recommended rules of ESLint, and those of typescript-eslint for TypeScript.
// @ts-nocheck: the modules are in bin/, where only NODE_PATH finds them.
const js = require("@eslint/js");
const { defineConfig } = require("eslint/config");
const globals = require("globals");
const typescript = require("typescript-eslint");

const inBrowser = ["node/console/**", "tools/site/**"];

module.exports = defineConfig(
  js.configs.recommended,
  { files: ["**/*.{ts,cts,mts}"], extends: [typescript.configs.recommended] },
  { files: inBrowser, languageOptions: { globals: globals.browser } },
  { ignores: inBrowser, languageOptions: { globals: globals.node } },
);
