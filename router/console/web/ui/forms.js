// Forms and their fields.

import { fill, h, uniqueId } from "../lib/dom.js";
import { errorBox, showError } from "./states.js";

/** @import { Attributes, Child, Children } from "../lib/dom.js" */

/** @param {Attributes} [attributes] */
export function input(attributes) {
  return h("input", { type: "text", autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
}

/**
 * @param {string} value
 * @param {Attributes} [attributes]
 */
export function textarea(value, attributes) {
  return h("textarea", { rows: 6, spellcheck: "false", ...attributes }, value);
}

/**
 * A current value that is not among the choices is added, so that saving a form does not change it.
 * @param {(string | [value: string, label: string])[]} choices
 * @param {string} [current]
 * @param {Attributes} [attributes]
 */
export function select(choices, current, attributes) {
  const pairs = choices.map((choice) => (typeof choice === "string" ? [choice, choice] : choice));
  if (current && !pairs.some(([value]) => value === current)) pairs.push([current, current]);
  const options = pairs.map(([value, label]) => h("option", { value, selected: value === current }, label));
  return h("select", attributes, options);
}

/**
 * Labels a control.
 * @param {string} label
 * @param {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} control
 * @param {Child} [hint]
 */
export function field(label, control, hint) {
  const id = (control.id = uniqueId());
  if (hint) control.setAttribute("aria-describedby", `${id}-hint`);
  const attributes = { class: ["checkbox", "radio"].includes(control.type) ? "field choice" : "field" };
  return h("div", attributes, h("label", { for: id }, label), control, hint && h("small", { id: `${id}-hint` }, hint));
}

/**
 * @typedef {object} FormOptions
 * @property {string} submit The label of the submit button.
 * @property {() => unknown} onSubmit An error is shown in the form, which keeps its values.
 * @property {boolean} [danger]
 * @property {Child} [actions] Further buttons.
 */

/**
 * @param {FormOptions} options
 * @param {Children} children
 */
export function form({ submit, onSubmit, danger, actions }, ...children) {
  const problem = h("div", { class: "slot" });
  const button = h("button", { class: danger ? "button primary danger" : "button primary" }, submit);
  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (button.ariaBusy) return;
    button.ariaBusy = "true";
    fill(problem);
    try {
      await onSubmit();
    } catch (error) {
      if (problem.isConnected) fill(problem, errorBox(error)).firstElementChild?.scrollIntoView({ block: "nearest" });
      else showError(error);
    } finally {
      button.ariaBusy = null;
    }
  }
  return h("form", { class: "stack", onsubmit }, children, problem, h("div", { class: "row submit" }, button, actions));
}
