import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  // The console runs in a browser, and its tests pass functions to one.
  { files: ["src/http/console/**", "tests/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["src/http/console/**"], languageOptions: { globals: globals.node } },
];
