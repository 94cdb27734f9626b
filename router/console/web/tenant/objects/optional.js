// Sections that need permissions beyond reading the file.

import { h } from "../../lib/dom.js";
import { isDenied } from "../../lib/errors.js";
import { errorBox, load } from "../../ui/states.js";

/** @import { Child } from "../../lib/dom.js" */

/**
 * Like `load`, but a denial is expected, so it takes one line that expands to the explanation.
 * @param {string} subject
 * @param {(reload: () => Promise<void>) => Promise<Child>} render
 */
export function loadIfAllowed(subject, render) {
  return load((reload) =>
    render(reload).catch((error) => {
      if (!isDenied(error)) throw error;
      const summary = h("summary", { class: "muted" }, `You do not have permission to view ${subject}.`);
      return h("details", { class: "not-permitted" }, summary, errorBox(error));
    }),
  );
}
