// The building blocks of pages.

import { h, uniqueId } from "../lib/dom.js";
import { dateTime, percent, relativeTime } from "../lib/format.js";

/** @import { Child, Children } from "../lib/dom.js" */
/** @typedef {{label: string, href: string, current?: boolean}} Link */
/** @typedef {"neutral" | "info" | "good" | "warn" | "bad"} Tone */
/** @typedef {{title?: string, description?: Child, actions?: Child}} Heading */

/**
 * @param {"h1" | "h2"} level
 * @param {Heading} heading
 * @param {string} [id]
 */
function heading(level, { title, description, actions }, id) {
  const text = h("div", {}, h(level, { id }, title), description && h("p", { class: "muted" }, description));
  return h("div", { class: "heading" }, text, actions && row(actions));
}

/**
 * @param {Heading & {parents?: Link[]}} options
 * @param {Children} children
 */
export function page({ parents, ...options }, ...children) {
  const top = h("div", {}, parents && links("crumbs", "Parent pages", parents), heading("h1", options));
  return h("div", { class: "page" }, top, children);
}

/**
 * @param {Heading} options
 * @param {Children} children
 */
export function card(options, ...children) {
  const id = options.title && uniqueId();
  return h("section", { class: "card", "aria-labelledby": id }, id && heading("h2", options, id), children);
}

/**
 * @param {"crumbs" | "tabs" | "segmented"} style
 * @param {string} label
 * @param {Link[]} items
 */
export function links(style, label, items) {
  const anchors = items.map((item) => h("a", { href: item.href, "aria-current": item.current }, item.label));
  return h("nav", { class: style, "aria-label": label }, anchors);
}

/** @param {Children} children */
export function row(...children) {
  return h("div", { class: "row" }, children);
}

/** @param {Children} children */
export function stack(...children) {
  return h("div", { class: "stack" }, children);
}

/**
 * Places cards side by side if they fit.
 * @param {Children} children
 */
export function columns(...children) {
  return h("div", { class: "columns" }, children);
}

/**
 * Lists names and values. A value of `undefined` or `false` omits its line.
 * @param {Record<string, Child>} values
 */
export function facts(values) {
  const present = Object.entries(values).filter(([, value]) => value !== undefined && value !== false);
  const items = present.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]);
  return h("dl", { class: "facts" }, items);
}

/** @param {{label: string, value: Child, detail?: Child}[]} figures */
export function stats(figures) {
  const tiles = figures.map(({ label, value, detail }) =>
    h("div", { role: "group", "aria-label": label }, h("span", {}, label), h("strong", {}, value), detail),
  );
  return h("div", { class: "stats" }, tiles);
}

/**
 * @param {string} text
 * @param {Tone} [tone]
 */
export function badge(text, tone = "neutral") {
  return h("span", { class: `badge ${tone}` }, text);
}

/**
 * Shows how full something is. By default, the colour warns above 80% and 95%.
 * @param {string} label
 * @param {number} fraction
 * @param {Tone} [tone]
 */
export function meter(label, fraction, tone = fraction > 0.95 ? "bad" : fraction > 0.8 ? "warn" : "info") {
  const width = Math.max(0, Math.min(100, fraction * 100 || 0));
  const bar = h("i");
  bar.style.width = width ? `max(3px, ${width}%)` : "0";
  const aria = { "aria-label": label, "aria-valuenow": Math.round(width), "aria-valuetext": percent(fraction || 0) };
  return h("div", { class: `meter ${tone}`, role: "meter", ...aria }, bar);
}

/**
 * @param {string} label
 * @param {number} fraction
 */
export function progress(label, fraction) {
  return Object.assign(meter(label, fraction, "info"), { role: "progressbar" });
}

/**
 * Shows a relative time, with the exact time as a tooltip.
 * @param {number | string} time
 */
export function timeAgo(time) {
  return h("time", { datetime: new Date(time).toISOString(), title: dateTime(time) }, relativeTime(time));
}
