// The checkboxes of a file list. Only rows of the visible page can be selected.

import { input } from "../../ui/forms.js";

/** @import { Entry } from "./listing.js" */

export class RowSelection {
  /** @type {Entry[]} */
  #rows = [];
  /** @type {Map<string, HTMLInputElement>} */
  #boxes = new Map();
  #onChange;
  #onEnter;
  selectAll = input({ type: "checkbox", "aria-label": "Select all on this page" });

  /**
   * @param {(selected: Entry[]) => void} onChange
   * @param {() => void} onEnter Called when Enter is pressed on the checkbox of a row.
   */
  constructor(onChange, onEnter) {
    this.#onChange = onChange;
    this.#onEnter = onEnter;
    this.selectAll.onchange = () => {
      for (const box of this.#boxes.values()) box.checked = this.selectAll.checked;
      this.#update();
    };
  }

  get entries() {
    return this.#rows.filter(({ key }) => this.#boxes.get(key)?.checked);
  }

  /**
   * Replaces the rows. A row that remains in the list stays selected.
   * @param {Entry[]} rows
   */
  setRows(rows) {
    /** @param {Event} event */
    const onkeydown = (event) => {
      if (!(event instanceof KeyboardEvent) || event.key !== "Enter") return;
      event.preventDefault();
      this.#onEnter();
    };
    const create = () => input({ type: "checkbox", onchange: () => this.#update(), onkeydown });
    this.#rows = rows;
    this.#boxes = new Map(rows.map(({ key }) => [key, this.#boxes.get(key) ?? create()]));
    this.#update();
  }

  /**
   * @param {string} key
   * @param {string} name
   */
  checkbox(key, name) {
    const box = this.#boxes.get(key);
    box?.setAttribute("aria-label", `Select ${name}`);
    return box;
  }

  #update() {
    const { entries } = this;
    this.selectAll.checked = entries.length > 0 && entries.length === this.#rows.length;
    this.selectAll.indeterminate = entries.length > 0 && !this.selectAll.checked;
    this.#onChange(entries);
  }
}
