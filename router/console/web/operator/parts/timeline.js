// The steps of a long-running operation.

import { h } from "../../lib/dom.js";
import { timeAgo } from "../../ui/layout.js";
import { message } from "./text.js";

/** @param {import("../types.js").Operation} operation */
export function timeline({ steps }) {
  const items = steps.toReversed().map(({ at, what }) => h("li", {}, h("span", {}, message(what)), timeAgo(at)));
  return h("ol", { class: "step-list", reversed: true }, items);
}
