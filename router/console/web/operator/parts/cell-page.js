// The heading and tabs that the pages of a cell share.

import { href } from "../../lib/navigation.js";
import { links, page } from "../../ui/layout.js";

/**
 * @param {string} cell
 * @param {"Overview" | "Jobs" | "Certification"} tab
 * @param {import("../../lib/dom.js").Children} children
 */
export function cellPage(cell, tab, ...children) {
  const tabs = Object.entries({
    Overview: href(["operator", "fleet", cell]),
    Jobs: href(["operator", "fleet", cell], { tab: "jobs" }),
    Certification: href(["operator", "fleet", cell, "certification"]),
  }).map(([label, address]) => ({ label, href: address, current: label === tab }));
  const parents = [{ label: "Fleet", href: href(["operator", "fleet"]) }];
  return page({ title: `Cell ${cell}`, parents }, links("tabs", "Cell", tabs), children);
}
