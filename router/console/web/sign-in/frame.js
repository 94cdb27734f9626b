// The layout that all steps of signing in share.

import { fill, h, svg } from "../lib/dom.js";
import { loading } from "../ui/states.js";

/** @import { Children } from "../lib/dom.js" */

/** @param {HTMLElement} content */
export function frame(content) {
  const brand = h("div", { class: "brand" }, h("img", { src: "/assets/icon.svg", alt: "" }), "Bulkhead");
  const tagline = h("p", {}, h("strong", {}, "S3-compatible object storage"), "Built from independent cells.");
  return h("div", { class: "sign-in" }, h("div", { class: "sign-in-banner" }, brand, cells(), tagline), content);
}

/**
 * @param {string} title
 * @param {string} description
 * @param {Children} children
 */
export function step(title, description, ...children) {
  const heading = h("div", {}, h("h1", { tabindex: -1 }, title), h("p", { class: "muted" }, description));
  return h("div", { class: "sign-in-step" }, heading, children);
}

/**
 * Shows a placeholder until the next step is known. There is no next step if the user has been signed in.
 * @param {Promise<HTMLElement | void>} next
 */
export function pendingStep(next) {
  const slot = h("div", { class: "slot" }, step("Sign in", "Checking your identity…", loading()));
  void next.then((content) => content && fill(slot, content).querySelector("h1")?.focus());
  return slot;
}

/** An isometric drawing of nine cells, each a stack of three nodes. */
function cells() {
  const stacks = Array.from({ length: 9 }, (_, index) => {
    const [row, column] = [Math.floor(index / 3), index % 3];
    const [x, y] = [(column - row) * 76, (column + row) * 44];
    const nodes = [0, 1, 2].map((level) => node(x, y - level * 13));
    return svg("g", { class: index === 4 ? "lit" : null }, nodes);
  });
  return svg("svg", { viewBox: "-210 -60 420 280", "aria-hidden": true }, stacks);
}

/**
 * @param {number} x
 * @param {number} y
 */
function node(x, y) {
  return [
    svg("path", { d: `M${x - 45} ${y}v9l45 26l45-26v-9zM${x} ${y}v35` }),
    svg("path", { class: "top", d: `M${x - 45} ${y}l45 26l45-26l-45-26z` }),
  ];
}
