// Line icons on a grid of 20 by 20 units.

import { svg } from "../lib/dom.js";

/** @type {(x: number, y: number, radius: number) => string} */
const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;
/** @type {(x: number, y: number, width: number, height: number) => string} */
const box = (x, y, w, h) => `M${x + 1} ${y}h${w - 2}q1 0 1 1v${h - 2}q0 1-1 1h${2 - w}q-1 0-1-1v${2 - h}q0-1 1-1`;
const RING = circle(10, 10, 7.5);
const SHEET = "M4.5 2.5h7l4 4v11h-11zM11.5 2.5v4h4";

const PATHS = {
  alert: "M10 3l8 14H2zM10 8v4M10 14.5v.1",
  archive: `${box(2.5, 3.5, 15, 4)}M4 7.5v9h12v-9M8 11h4`,
  badge: `${box(3.5, 2.5, 13, 15)}${circle(10, 8, 2)}M6.5 14.5q3.5-4 7 0`,
  bucket: "M3 5c0-3 14-3 14 0s-14 3-14 0l2 11c1 2 9 2 10 0l2-11",
  chart: "M3 3v14h14M7 13V10M11 13V6M15 13V8",
  check: "M4 10.5l4 4 8-9",
  chevron: "M8 5l5 5-5 5",
  clock: `${RING}M10 6v4l3 2`,
  close: "M5 5l10 10M15 5L5 15",
  contrast: `${RING}M10 2.5v15M10 8l4-4M10 12.5l6.5-6M10 17l7-6.5`,
  copy: `${box(7, 7, 10, 10)}M4 13H3V3h10v1`,
  download: "M10 3v10M6 9l4 4 4-4M3 14v3h14v-3",
  edit: "M3 17l1-4L14 3l3 3L7 16zM12 5l3 3",
  exit: "M8 3H3v14h5M8 10h9M13.5 6.5L17 10l-3.5 3.5",
  file: SHEET,
  folder: "M2.5 4h5l2 2.5h8V16h-15z",
  globe: `${RING}M2.5 10h15M10 2.5q-6 7.5 0 15q6-7.5 0-15`,
  grid: `${box(3, 3, 5.5, 5.5)}${box(11.5, 3, 5.5, 5.5)}${box(3, 11.5, 5.5, 5.5)}${box(11.5, 11.5, 5.5, 5.5)}`,
  image: `${box(2.5, 3.5, 15, 13)}M3 14l4.5-5 4 4.5 2-2 3.5 3.5M13.5 7.5v.1`,
  info: `${RING}M10 9.5V14M10 6.5v.1`,
  key: `${circle(6.5, 13.5, 3.5)}M9 11l7.5-7.5M14 6l2.5 2.5`,
  layers: "M10 3l8 4-8 4-8-4zM2 10.5l8 4 8-4M2 14l8 4 8-4",
  list: "M7 5h10M7 10h10M7 15h10M3.5 5v.1M3.5 10v.1M3.5 15v.1",
  lock: `${box(4, 9, 12, 8.5)}M6.5 9V6a3.5 3.5 0 0 1 7 0v3`,
  menu: "M3 5h14M3 10h14M3 15h14",
  move: "M3 6.5h14l-3.5-3.5M17 13.5H3L6.5 17",
  pause: "M7 4v12M13 4v12",
  play: "M6 4l10 6-10 6z",
  plus: "M10 4v12M4 10h12",
  pulse: "M2 10h4l2.5-6 3 12 2.5-6h4",
  queue: "M2.5 11L5 4h10l2.5 7v5.5h-15zh4l1.5 2h4l1.5-2h4",
  refresh: "M16.5 12a6.8 6.8 0 1 1-.6-5.5M16.5 3v4h-4",
  restore: "M3.5 12a6.8 6.8 0 1 0 .6-5.5M3.5 3v4h4",
  search: `${circle(9, 9, 5.5)}M13 13l4 4`,
  server: `${box(3, 3, 14, 6)}${box(3, 11, 14, 6)}M6 6v.1M6 14v.1`,
  share: `${circle(5, 10, 2)}${circle(15, 4.5, 2)}${circle(15, 15.5, 2)}M7 9l6-3.5M7 11l6 3.5`,
  shield: "M10 2.5L16.5 5c0 6-2 10-6.5 12.5C5.5 15 3.5 11 3.5 5z",
  text: `${SHEET}M7.5 10.5h5M7.5 13.5h5`,
  trash: "M3 5.5h14M7.5 5.5V3h5v2.5M5 5.5L6 17h8l1-11.5",
  upload: "M10 13V3M6 7l4-4 4 4M3 14v3h14v-3",
  user: `${circle(10, 6.5, 3.5)}M3.5 17.5c1-6.5 12-6.5 13 0`,
  video: `${box(2.5, 3.5, 15, 13)}M8.5 7.5l4 2.5-4 2.5z`,
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  const attributes = { class: `icon icon-${name}`, viewBox: "0 0 20 20", "aria-hidden": true };
  return svg("svg", attributes, svg("path", { d: PATHS[name] }));
}
