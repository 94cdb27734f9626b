// Loading, empty and error states, and notifications.

import { fill, h } from "../lib/dom.js";
import { ApiError, hasCode, isAbort, isDenied } from "../lib/errors.js";
import { dateTime } from "../lib/format.js";
import { now, pause } from "../lib/http.js";
import { icon } from "./icons.js";

/** @import { Child, Children } from "../lib/dom.js" */

const TOASTS_MAX = 4;
/** A refresh would cancel a click or a text selection, so it waits until the content is this old. */
const HOLD_MILLISECONDS = 15_000;
const toasts = document.body.appendChild(h("div", { class: "toasts", role: "status" }));

export function loading() {
  const attributes = { class: "loading", role: "status", "aria-label": "Loading", "aria-busy": true };
  return h("div", attributes, h("i"), h("i"), h("i"));
}

/** @param {{title: string, text?: Child, icon?: import("./icons.js").IconName, action?: Child}} state */
export function empty({ title, text, icon: name = "search", action }) {
  return h("div", { class: "empty" }, icon(name), h("strong", {}, title), text && h("p", {}, text), action);
}

/**
 * @param {"info" | "good" | "warn" | "bad"} tone
 * @param {Children} children
 */
export function notice(tone, ...children) {
  const symbol = icon(tone === "good" ? "check" : tone === "info" ? "info" : "alert");
  return h("div", { class: `notice ${tone}`, role: tone === "bad" ? "alert" : null }, symbol, h("div", {}, children));
}

/**
 * Shows an error, with the explanation if access was denied.
 * @param {unknown} error
 * @param {() => unknown} [retry]
 */
export function errorBox(error, retry) {
  const explanation = error instanceof ApiError && error.explanation !== error.message && error.explanation;
  return notice(
    "bad",
    isDenied(error) && h("strong", {}, "Access denied"),
    h("p", { class: "sentence" }, error instanceof Error ? error.message : String(error)),
    explanation && h("p", {}, h("strong", {}, "Why: "), explanation),
    retry && h("button", { type: "button", class: "button", onclick: () => retry() }, "Try again"),
  );
}

/**
 * Reports a success for a few seconds.
 * @param {string} message
 */
export function toast(message) {
  toasts.querySelector(".good")?.remove();
  const element = notice("good", message);
  addToast(element);
  setTimeout(() => element.remove(), 5000);
}

/**
 * Reports a failure until the user dismisses it.
 * @param {unknown} error
 */
export function showError(error) {
  if (isAbort(error) || hasCode(error, "SessionExpired")) return;
  const element = errorBox(error);
  const onclick = () => element.remove();
  element.append(h("button", { class: "button quiet square", "aria-label": "Dismiss", onclick }, icon("close")));
  addToast(element);
}

/** @param {Element} element */
function addToast(element) {
  if (toasts.children.length === TOASTS_MAX) toasts.firstChild?.remove();
  toasts.append(element);
}

/**
 * Shows a placeholder, and then the result of `render` or its error.
 * @param {(reload: () => Promise<void>) => Promise<Child>} render
 */
export function load(render) {
  const element = h("div", { class: "slot" }, loading());
  let latest = 0;
  async function reload() {
    const turn = ++latest;
    const content = await render(reload).catch((error) => (isAbort(error) ? loading() : errorBox(error, reload)));
    if (turn === latest) update(element, content);
  }
  return Object.assign(element, { reload, loaded: reload() });
}

/**
 * Like `load`, but repeats until the user leaves the page. After an error, the last result is marked as outdated.
 * @param {AbortSignal} signal
 * @param {(reload: () => Promise<void>) => Promise<Child>} render
 */
export function poll(signal, render, milliseconds = 3000) {
  const problem = h("div", { class: "slot" });
  const content = h("div", { class: "slot" }, loading());
  let latest = 0;
  let loadedAt = 0;
  const reload = () => refreshUnless(() => false);
  function isPaused() {
    const selection = getSelection();
    const isSelected = selection?.type === "Range" && selection.containsNode(content, true);
    const isHeld = (isSelected || content.matches(":active")) && now() - loadedAt < HOLD_MILLISECONDS;
    return loadedAt > 0 && (isHeld || document.hidden || Boolean(document.querySelector("dialog")));
  }
  /** @param {() => boolean} isUnwanted Checked before the request, and again when the response arrives. */
  async function refreshUnless(isUnwanted) {
    if (isUnwanted()) return;
    const turn = ++latest;
    try {
      const result = await render(reload);
      if (turn !== latest || isUnwanted()) return;
      loadedAt = now();
      fill(problem);
      update(content, result);
    } catch (error) {
      if (turn !== latest || isAbort(error)) return;
      if (!loadedAt) fill(content);
      const outdated = loadedAt > 0 && notice("warn", `The information below is from ${dateTime(loadedAt)}.`);
      update(problem, [errorBox(error, reload), outdated]);
    }
  }
  async function repeat() {
    while (!signal.aborted) {
      await refreshUnless(isPaused);
      await pause(milliseconds);
    }
  }
  void repeat();
  return Object.assign(h("div", { class: "slot" }, problem, content), { reload });
}

/**
 * Replaces content, and keeps the keyboard focus, the open sections and the scroll positions of tables.
 * @param {HTMLElement} element
 * @param {Child} content
 */
function update(element, content) {
  /** @param {Element} node */
  const identify = (node) =>
    [node.tagName, node.ariaLabel ?? node.textContent, node.closest("tr")?.firstChild?.textContent].join();
  const active = document.activeElement;
  const focused = active && element.contains(active) && identify(active);
  const opened = Array.from(element.querySelectorAll("details[open] > summary"), identify);
  const offsets = Array.from(element.querySelectorAll(".table"), (table) => table.scrollLeft);
  fill(element, content);
  element.querySelectorAll(".table").forEach((table, i) => offsets[i] && table.scrollTo(offsets[i], 0));
  for (const summary of element.querySelectorAll("summary")) {
    if (opened.includes(identify(summary))) summary.parentElement?.setAttribute("open", "");
  }
  if (!focused) return;
  const match = [...element.querySelectorAll(active.tagName)].find((node) => identify(node) === focused);
  if (match instanceof HTMLElement) match.focus({ preventScroll: true });
}
