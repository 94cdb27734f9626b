// Turns the API's names, messages and figures into text for people.

import { h } from "../../lib/dom.js";
import { duration, number } from "../../lib/format.js";

/** @import { Child } from "../../lib/dom.js" */

/**
 * Names such as `c1-2` keep their case.
 * @param {string} text
 */
export function capitalise(text) {
  return /^\S*\d/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Turns a name such as `rolling_back` into "Rolling back".
 * @param {string} name
 */
export function words(name) {
  return capitalise(name.replace(/[_-]/g, " ").replace(/\b(az|put|get)\b/g, (word) => word.toUpperCase()));
}

/**
 * Formats a message of the control plane, which is either a command or has its commands in backticks.
 * @param {string} text
 */
export function message(text) {
  const parts = text.startsWith("bulkhead ") ? text.split(/(bulkhead [^;,]+)/) : capitalise(text).split("`");
  return parts.map((part, i) => (i % 2 ? h("code", {}, part) : part));
}

/** @param {number} value */
export function milliseconds(value) {
  if (value < 1000) return `${number(value)} ms`;
  return value < 60_000 ? `${number(value / 1000)} s` : duration(value / 1000);
}

/** @param {Child[]} items */
export function commaSeparated(items) {
  return items.map((item, i) => [i > 0 && ", ", item]);
}

/** @param {string} [reason] */
export function unknown(reason) {
  return h("span", { class: "muted", title: reason }, "Unknown");
}

/**
 * Puts a smaller line below a value.
 * @param {Child} value
 * @param {Child} detail
 */
export function detailed(value, detail) {
  return h("div", { class: "detailed" }, value, detail && h("small", {}, detail));
}
