// Modal dialogs.

import { h, uniqueId } from "../lib/dom.js";
import { button, iconButton } from "./buttons.js";
import { field, form, input } from "./forms.js";

/** @import { Children } from "../lib/dom.js" */

/**
 * Opens a dialog, which removes itself when it is closed. With `hasSecret`, it shows something that cannot be shown
 * again, so Escape does not close it.
 * @param {{title: string, wide?: boolean, hasSecret?: boolean}} options
 * @param {Children} children
 */
export function dialog({ title, wide, hasSecret }, ...children) {
  const id = uniqueId();
  const element = h("dialog", { class: wide ? "wide" : null, "aria-labelledby": id });
  const close = iconButton("close", "Close", () => element.close());
  element.append(h("div", { class: "stack" }, h("div", { class: "heading" }, h("h2", { id }, title), close), children));
  element.addEventListener("close", () => element.remove());
  if (hasSecret) {
    element.setAttribute("closedby", "none");
    // Some browsers ignore `closedby`.
    element.addEventListener("keydown", (event) => event.key === "Escape" && event.preventDefault());
  }
  element.querySelector("input:not([readonly]), select, textarea")?.setAttribute("autofocus", "");
  document.body.appendChild(element).showModal();
  return element;
}

/**
 * Opens a form in a dialog, which closes when `onSubmit` succeeds.
 * With `confirmName`, the action is destructive, and the user must type that name first.
 * @param {import("./forms.js").FormOptions & {title: string, wide?: boolean, confirmName?: string}} options
 * @param {Children} children
 * @returns {HTMLDialogElement}
 */
export function formDialog({ confirmName, ...options }, ...children) {
  const typed = input({ required: true });
  const isDestructive = confirmName !== undefined;
  async function onSubmit() {
    if (isDestructive && typed.value !== confirmName) throw new Error(`Type "${confirmName}" exactly to continue.`);
    cancel.disabled = true;
    try {
      await options.onSubmit();
    } finally {
      cancel.disabled = false;
    }
    element.close();
  }
  const cancel = button("Cancel", () => element.close());
  const settings = { danger: isDestructive, ...options, onSubmit, actions: [options.actions, cancel] };
  const confirmation = isDestructive && field(`Type "${confirmName}" to confirm`, typed);
  const element = dialog(options, form(settings, children, confirmation));
  return element;
}
