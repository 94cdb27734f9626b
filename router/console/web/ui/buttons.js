// Buttons. While an action runs, its button ignores further clicks, and a failure is shown to the user.

import { h } from "../lib/dom.js";
import { icon } from "./icons.js";
import { showError, toast } from "./states.js";

/** @import { IconName } from "./icons.js" */

/**
 * @param {string} label
 * @param {() => unknown} action
 * @param {{icon?: IconName, kind?: "primary" | "danger" | "quiet", disabled?: boolean}} [options]
 */
export function button(label, action, { icon: name, kind, disabled } = {}) {
  const onclick = async () => {
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    try {
      await action();
    } catch (error) {
      showError(error);
    } finally {
      element.ariaBusy = null;
    }
  };
  const attributes = { type: "button", class: `button ${kind ?? ""}`, disabled, onclick };
  const element = h("button", attributes, name && icon(name), label);
  return element;
}

/**
 * @param {IconName} name
 * @param {string} label
 * @param {() => unknown} action
 */
export function iconButton(name, label, action) {
  const element = button("", action, { icon: name, kind: "quiet" });
  element.classList.add("square");
  return Object.assign(element, { ariaLabel: label, title: label });
}

/**
 * Shows text, such as a command, with a button that copies it.
 * @param {string} text
 * @param {string} label
 */
export function codeBlock(text, label) {
  const code = h("pre", { tabindex: 0, role: "group", "aria-label": label }, text);
  const copy = iconButton("copy", "Copy", async () => {
    getSelection()?.selectAllChildren(code);
    // The clipboard API exists only on HTTPS and localhost.
    if (navigator.clipboard) await navigator.clipboard.writeText(text);
    else if (!document.execCommand("copy")) throw new Error("Copy the selected text with your keyboard.");
    toast("Copied.");
  });
  return h("div", { class: "code" }, code, copy);
}
