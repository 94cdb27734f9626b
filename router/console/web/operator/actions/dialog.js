// The dialog of every action. It shows what will happen, the equivalent command and the required role, and follows
// changes to its fields.

import { controlPlane } from "../../lib/control-plane.js";
import { fill, h } from "../../lib/dom.js";
import { ApiError } from "../../lib/errors.js";
import { shellCommand } from "../../lib/format.js";
import { session } from "../../lib/session.js";
import { button, codeBlock } from "../../ui/buttons.js";
import { formDialog } from "../../ui/dialog.js";
import { load } from "../../ui/states.js";

/** @import { Child, Children } from "../../lib/dom.js" */
/** @typedef {<T>(method: string, path: string, body?: unknown) => Promise<T>} Send */
/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} submit
 * @property {string} [confirmName] Must be typed before a destructive action.
 * @property {boolean} [danger] Marks an action that blocks access, but is easy to reverse.
 * @property {() => "read-only" | "operator" | "admin"} [role] The least role that may run it. Default: `operator`.
 * @property {() => Child | Promise<Child>} effect
 * @property {() => string[]} command The arguments of `bulkhead`.
 * @property {(send: Send) => Promise<void>} run
 */

/**
 * A button that is disabled for read-only operators. The control plane enforces the role.
 * @type {typeof button}
 */
export function actionButton(label, action, options) {
  if (session("operator")?.role !== "read-only") return button(label, action, options);
  return Object.assign(button(label, action, { ...options, disabled: true }), { title: "Your role is read-only." });
}

/**
 * @param {Action} action
 * @param {Children} fields
 */
export function actionDialog({ effect, command, role = () => "operator", run, ...options }, ...fields) {
  const [effectView, commandView] = [h("div", { "aria-live": "polite" }), h("div")];
  function update() {
    const description = load(async () => effect());
    fill(effectView, description);
    const requirement = h("small", {}, `Requires the ${role()} role. Your role is ${session("operator")?.role}.`);
    fill(commandView, codeBlock(shellCommand(["bulkhead", ...command()]), "Equivalent command"), requirement);
  }
  update();
  const send = idempotentSender();
  formDialog(
    { ...options, onSubmit: () => run(send) },
    fields.length > 0 && h("div", { class: "fields", oninput: update }, fields),
    h("div", { class: "action-preview" }, h("h3", {}, "What will happen"), effectView),
    h("div", { class: "action-preview" }, h("h3", {}, "Equivalent command"), commandView),
  );
}

/**
 * A request that is submitted again keeps its idempotency key, so a lost response does not cause a second change.
 * @returns {Send}
 */
function idempotentSender() {
  let previous = "";
  let idempotencyKey = "";
  return async (method, path, body) => {
    const request = JSON.stringify([method, path, body]);
    if (request !== previous) idempotencyKey = crypto.getRandomValues(new Uint32Array(4)).join("-");
    previous = request;
    try {
      return await controlPlane(method, `/v1/${path}`, { body, idempotencyKey });
    } catch (error) {
      // The control plane would replay these refusals even after their cause is fixed.
      if (error instanceof ApiError && [400, 404, 422].includes(error.status)) previous = "";
      throw error;
    }
  };
}

/**
 * Returns command line options for the values that are not empty.
 * @param {Record<string, string>} values
 */
export function flags(values) {
  return Object.entries(values).flatMap(([name, value]) => {
    const flag = `--${name.replaceAll("_", "-")}`;
    if (value === "") return [];
    return value.startsWith("-") ? [`${flag}=${value}`] : [flag, value];
  });
}

/**
 * @template {string} Name
 * @param {Record<Name, {value: string}>} controls
 */
export function valuesOf(controls) {
  const entries = Object.entries(controls).map(([name, { value }]) => [name, value.trim()]);
  return /** @type {Record<Name, string>} */ (Object.fromEntries(entries));
}
