// Form controls and lists for settings and identities.

import { fill, h } from "../../lib/dom.js";
import { field, input, select } from "../../ui/forms.js";
import { errorBox } from "../../ui/states.js";

/** @import { Child, Children } from "../../lib/dom.js" */
/** @typedef {[value: string, label: string]} Choice */

/** @param {boolean} checked */
export function checkbox(checked) {
  return input({ type: "checkbox", checked });
}

/**
 * Selected values without a label also get a checkbox, so that saving keeps them.
 * @param {string} legend
 * @param {Record<string, string>} labels By value.
 * @param {string[]} selected
 */
export function checkboxes(legend, labels, selected) {
  const all = [...new Set([...Object.keys(labels), ...selected])];
  const boxes = new Map(all.map((value) => [value, checkbox(selected.includes(value))]));
  const controls = [...boxes].map(([value, box]) => field(labels[value] ?? value, box));
  return {
    element: h("fieldset", {}, h("legend", {}, legend), sideBySide(controls)),
    values: () => [...new Set([...selected, ...all])].filter((value) => boxes.get(value)?.checked),
  };
}

/** @param {Children} children */
export function sideBySide(...children) {
  return h("div", { class: "fields" }, children);
}

/**
 * Browsers remove line breaks from an input's value. If the user did not edit it, this returns the original.
 * @param {HTMLInputElement} control
 */
export function exactValue({ value, defaultValue }) {
  return value === defaultValue.replace(/[\r\n]/g, "") ? defaultValue : value;
}

/**
 * Shows only the fields for the selected value, so that the others are not validated.
 * @param {HTMLSelectElement} control
 * @param {Record<string, Child>} fields By value.
 */
export function dependingOn(control, fields) {
  const slot = h("div", { class: "slot" }, fields[control.value]);
  control.addEventListener("input", () => fill(slot, fields[control.value]));
  return slot;
}

/**
 * Offers resources from a listing. A name can also be typed, because the user may not be allowed to list them.
 * @param {string} label
 * @param {Promise<Choice[]>} listing
 * @param {{current?: string, none?: string, typed?: string, hint?: string}} [options] `none` labels the empty choice.
 */
export function resourceField(label, listing, { current = "", none, typed = "ARN", hint } = {}) {
  const OTHER = "(other)";
  /** @type {(listed: Choice[], value: string) => HTMLSelectElement} */
  const menuOf = (listed, value) => select([["", none ?? "Choose…"], ...listed, [OTHER, "Other…"]], value);
  const menu = Object.assign(menuOf([], current), { required: !none });
  const other = input({ required: true });
  const typing = dependingOn(menu, { [OTHER]: field(`${label} ${typed}`, other) });
  const element = h("div", { class: "stack" }, field(label, menu, hint), typing);
  listing.then(
    (listed) => {
      const { value } = menu;
      fill(menu, ...menuOf(listed, value).options).value = value;
    },
    (error) => element.append(errorBox(error)),
  );
  return { element, value: () => (menu.value === OTHER ? other.value.trim() : menu.value) };
}

/**
 * Lists rules or statements, whose descriptions are too long for table cells.
 * @param {{title: Child, body: Child, actions?: Child}[]} items
 */
export function entries(items) {
  const lines = items.map(({ title, body, actions }) =>
    h("li", {}, h("div", { class: "entry-heading" }, h("div", { class: "row" }, title), actions), body),
  );
  return h("ul", { class: "entries" }, lines);
}

/** @param {(string | false | undefined)[]} sentences */
export function paragraphs(...sentences) {
  return sentences.map((sentence) => sentence && h("p", {}, sentence));
}

/**
 * @param {string[]} words
 * @param {Intl.ListFormatType} [type]
 */
export function joinWords(words, type) {
  return new Intl.ListFormat("en-GB", { type }).format(words);
}
