// Tables, and lists that the server returns page by page.

import { h } from "../lib/dom.js";
import { button } from "./buttons.js";
import { load } from "./states.js";

/** @import { Child } from "../lib/dom.js" */
/**
 * @template Row
 * @typedef {object} Column
 * @property {Child} title
 * @property {(row: Row) => Child} cell
 * @property {"number" | "actions" | "narrow" | "text"} [kind] Only `text` wraps. The title of `actions` is invisible.
 * @property {boolean} [optional] Hidden on phones.
 */
/**
 * @template Row
 * @typedef {{label: string, columns: Column<Row>[], empty: Child}} TableOptions
 */

/**
 * @template Row
 * @param {Row[]} rows
 * @param {TableOptions<Row>} options
 * @returns {Child}
 */
export function table(rows, { label, columns, empty }) {
  if (rows.length === 0) return empty;
  const classes = columns.map(({ kind = "", optional }) => (optional ? `${kind} optional` : kind));
  const titles = columns.map(({ title, kind }, i) =>
    h("th", { class: classes[i], scope: "col" }, kind === "actions" ? h("span", { class: "sr-only" }, title) : title),
  );
  const lines = rows.map((row) =>
    h("tr", {}, ...columns.map(({ cell }, i) => h("td", { class: classes[i] }, cell(row)))),
  );
  const element = h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, titles)), h("tbody", {}, lines));
  return h("div", { class: "table", tabindex: 0, role: "group", "aria-label": `${label} table` }, element);
}

/**
 * Shows one page of rows at a time, so that the size of the list does not matter. With `hasPagerAbove`, the keyboard
 * reaches the page buttons without passing through the rows.
 * @template Row
 * @param {(cursor: string | undefined) => Promise<{rows: Row[], next?: string}>} fetchPage
 * @param {TableOptions<Row> & {hasPagerAbove?: boolean}} options
 */
export function pagedTable(fetchPage, options) {
  /** @type {string[]} */
  let cursors = [];
  /** @type {ReturnType<typeof load>} */
  const element = load(async (reload) => {
    const shown = cursors;
    const { rows, next } = await fetchPage(shown.at(-1));
    if (!next && shown.length === 0) return table(rows, options);
    /** @param {string[]} target */
    const turnTo = (target) => async () => {
      cursors = target;
      const container = element.closest(".card, dialog > *");
      await reload();
      if (container && container.getBoundingClientRect().top < 0) container.scrollIntoView();
    };
    const pager = () =>
      h(
        "div",
        { class: "pager" },
        h("span", { class: "muted" }, `Page ${shown.length + 1}`),
        button("Previous", turnTo(shown.slice(0, -1)), { disabled: shown.length === 0 }),
        button("Next", turnTo([...shown, next ?? ""]), { disabled: !next }),
      );
    const content = table(rows, { ...options, empty: h("p", { class: "muted" }, "This page has no entries.") });
    return [options.hasPagerAbove && rows.length > 0 && pager(), content, pager()];
  });
  return element;
}
