// Line and bar charts, drawn as SVG at the element's current width.

import { fill, h, svg } from "../lib/dom.js";

/** @typedef {{name: string, points: [x: number, y: number][]}} Series */
/**
 * @typedef {object} Plot
 * @property {string} label
 * @property {Series[]} series Up to five, each sorted by x.
 * @property {(x: number) => string} formatX
 * @property {(y: number) => string} formatY
 * @property {number} [barWidth] Draws stacked bars of this width, in units of x, instead of lines.
 * @property {[from: number, to: number]} [range] The x axis. By default, it fits the points.
 * @property {boolean} [binary] Places the grid lines at powers of two, for bytes.
 * @property {{name: string, value: number}} [limit] A horizontal line, such as a quota.
 */
/** @typedef {{x: (value: number) => number, y: (value: number) => number}} Scales */

const [HEIGHT, TOP, BOTTOM, LEFT, RIGHT] = [200, 16, 176, 64, 8];

class Chart extends HTMLElement {
  #observer = new ResizeObserver(() => fill(this, draw(this.plot, this.clientWidth)));

  /** @param {Plot} plot */
  constructor(plot) {
    super();
    this.plot = plot;
  }

  connectedCallback() {
    this.#observer.observe(this);
  }

  disconnectedCallback() {
    this.#observer.disconnect();
  }
}
customElements.define("bulkhead-chart", Chart);

/** @param {Plot} plot */
export function chart(plot) {
  if (plot.series.every(({ points }) => points.length === 0)) return h("p", { class: "empty" }, "No data yet.");
  const legend = plot.series.map(({ name }, i) => h("span", { class: `series-${i}` }, name));
  return h("figure", { class: "chart" }, new Chart(plot), legend.length > 1 && h("figcaption", {}, legend));
}

/**
 * @param {Plot} plot
 * @param {number} width
 */
function draw(plot, width) {
  const { series, formatX, formatY, limit, barWidth = 0 } = plot;
  const values = series.map(({ points }) => new Map(points));
  const xs = [...new Set(values.flatMap((map) => [...map.keys()]))].sort((a, b) => a - b);
  const columns = xs.map((x) => values.map((map) => map.get(x) ?? 0));
  const highest = Math.max(...columns.map((ys) => (barWidth ? sum(ys) : Math.max(...ys))));
  const grid = gridValues(Math.max(highest, limit?.value ?? 0), plot.binary);
  const [from, to] = plot.range ?? [xs[0], xs[xs.length - 1]];
  const span = Math.max(width - LEFT - RIGHT, 1);
  /** @type {Scales} */
  const { x, y } = {
    x: (value) => LEFT + (span * (value - from + barWidth / 2)) / (to - from + barWidth || 1),
    y: (value) => BOTTOM - ((BOTTOM - TOP) * value) / grid[grid.length - 1],
  };
  /** @param {number} value */
  const across = (value) => `M${LEFT} ${y(value)}h${span}`;
  const slot = barWidth ? x(barWidth) - x(0) : Math.min(24, span / xs.length);
  const tooltips = xs.map((at) => {
    const lines = values.flatMap((map, i) => (map.has(at) ? `${series[i].name}: ${formatY(map.get(at) ?? 0)}` : []));
    const area = { class: "hover", x: x(at) - slot / 2, width: slot, y: TOP, height: BOTTOM - TOP };
    return svg("rect", area, svg("title", {}, [formatX(at), ...lines].join("\n")));
  });
  const ticks = Object.entries(from === to ? { start: from } : { start: from, middle: (from + to) / 2, end: to });
  return svg(
    "svg",
    { width, height: HEIGHT, role: "img", "aria-label": `${plot.label}. Highest value: ${formatY(highest)}.` },
    svg("path", { class: "grid", d: grid.map(across).join("") }),
    grid.map((value) => svg("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, formatY(value))),
    ticks.map(([anchor, at]) => svg("text", { x: x(at), y: HEIGHT - 4, "text-anchor": anchor }, formatX(at))),
    barWidth ? xs.map((at, i) => bar(at, columns[i], slot, { x, y })) : series.map((s, i) => line(s, i, { x, y })),
    limit && svg("path", { class: "limit", d: across(limit.value) }),
    limit && svg("text", { x: LEFT + span, y: y(limit.value) - 5, "text-anchor": "end" }, limit.name),
    tooltips,
  );
}

/** @param {number[]} values */
function sum(values) {
  return values.reduce((total, value) => total + value, 0);
}

/**
 * Returns round values from zero to at least `highest`.
 * @param {number} highest
 */
function gridValues(highest, binary = false) {
  const rough = Math.max(highest / 4, 1);
  const power = binary ? 2 ** Math.ceil(Math.log2(rough)) : 10 ** Math.floor(Math.log10(rough));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10);
  return Array.from({ length: Math.max(Math.ceil(highest / step), 1) + 1 }, (_, i) => i * step);
}

/**
 * @param {Series} series
 * @param {number} index
 * @param {Scales} scales
 */
function line({ points }, index, { x, y }) {
  if (points.length === 0) return undefined;
  const path = `M${points.map((point) => `${x(point[0])} ${y(point[1])}`).join("L")}`;
  return svg(
    "g",
    { class: `series-${index}` },
    index === 0 && svg("path", { class: "area", d: `${path}V${BOTTOM}H${x(points[0][0])}z` }),
    svg("path", { class: "line", d: path }),
    points.length <= 16 && points.map((point) => svg("circle", { cx: x(point[0]), cy: y(point[1]), r: 3 })),
  );
}

/**
 * @param {number} at
 * @param {number[]} values
 * @param {number} slot
 * @param {Scales} scales
 */
function bar(at, values, slot, { x, y }) {
  const width = Math.min(slot * 0.7, 40);
  return values.map((value, i) => {
    const top = y(sum(values.slice(0, i + 1)));
    return svg("rect", { class: `bar series-${i}`, x: x(at) - width / 2, y: top, width, height: BOTTOM - y(value) });
  });
}
