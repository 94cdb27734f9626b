// Previews, confirms and applies changes to settings and identities.

import { fill, h } from "../../lib/dom.js";
import { ApiError } from "../../lib/errors.js";
import { formDialog } from "../../ui/dialog.js";
import { field, input } from "../../ui/forms.js";
import { notice, toast } from "../../ui/states.js";

/** @import { Child, Children } from "../../lib/dom.js" */
/** @typedef {{name: string, warning: string}} Risk The user must type the name to accept the warning. */
/** @typedef {[description: string, run: () => Promise<unknown>]} Step */
/**
 * @typedef {object} Change
 * @property {string} title
 * @property {string} submit
 * @property {() => Promise<unknown>} apply
 * @property {() => unknown} after Shows the new state.
 * @property {string} done The success message.
 * @property {() => Child} [preview] Evaluated after each input.
 * @property {() => Risk | false | undefined} [risk] Evaluated after each input.
 * @property {string} [confirmName]
 * @property {boolean} [danger]
 * @property {boolean} [wide]
 */

/**
 * @param {Change} change
 * @param {Children} children
 */
export function changeDialog({ apply, after, done, preview, risk, ...options }, ...children) {
  const origin = document.activeElement?.closest("section");
  const summary = h("div", { class: "change-preview", role: "group", "aria-label": "Summary" });
  const confirmation = h("div", { class: "slot" });
  const typed = input();
  function update() {
    const content = preview?.();
    fill(summary, h("h3", {}, "Summary"), content).hidden = !content;
    const found = risk?.();
    fill(confirmation, found && [notice("warn", found.warning), field(`Type "${found.name}" to confirm`, typed)]);
  }
  async function onSubmit() {
    const found = risk?.();
    if (found && typed.value !== found.name) throw new Error(`Type "${found.name}" exactly to continue.`);
    await apply();
    await after();
    toast(done);
  }
  const element = formDialog({ ...options, onSubmit }, children, summary, confirmation);
  element.addEventListener("input", (event) => event.target !== typed && update());
  element.addEventListener("close", () => {
    // The button that opened the dialog may have been replaced.
    if (origin && !origin.contains(document.activeElement)) Object.assign(origin, { tabIndex: -1 }).focus();
  });
  update();
  return element;
}

/**
 * The APIs have no conditional writes for configurations, so each one is read again just before it is replaced.
 * @param {unknown} loaded
 * @param {unknown} current
 */
export function requireUnchanged(loaded, current) {
  if (JSON.stringify(loaded) === JSON.stringify(current)) return;
  throw new Error("Your change was not saved, because this configuration has changed. Reload the page and try again.");
}

/**
 * Stops at the first failure, and adds to its message which steps were completed.
 * @param {(Step | false | undefined)[]} candidates
 */
export async function runSteps(candidates) {
  const steps = candidates.filter((step) => !!step);
  const names = steps.map(([description]) => description);
  for (const [i, [description, run]] of steps.entries()) {
    try {
      await run();
    } catch (error) {
      if (steps.length === 1 || !(error instanceof Error)) throw error;
      const isUnknown = error instanceof ApiError && (error.status === 0 || error.status >= 500);
      const report = [
        i > 0 && `Completed: ${names.slice(0, i).join(", ")}.`,
        `${isUnknown ? "Outcome unknown" : "Failed"}: ${description}.`,
        i + 1 < steps.length && `Not attempted: ${names.slice(i + 1).join(", ")}.`,
      ];
      throw Object.assign(error, { message: `${report.filter(Boolean).join("\n")}\n\n${error.message}` });
    }
  }
}
