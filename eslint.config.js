// Run by .ci/javascript.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  { ignores: ["router/console/web/**"], languageOptions: { globals: globals.node } },
  {
    files: ["**/console/**/*.{js,mjs}"],
    languageOptions: { globals: globals.browser },
    rules: { "max-lines": ["error", 600] },
  },
  { files: ["router/console/web/**/*.js"], rules: { eqeqeq: ["error", "smart"], "max-lines-per-function": ["error", 70] } },
];
