// Sums and pages of lists that the API returns whole.

import { fill, h } from "../../lib/dom.js";
import { number } from "../../lib/format.js";
import { button } from "../../ui/buttons.js";

/** @import { Child } from "../../lib/dom.js" */

/** @param {number[]} values */
export function sum(values) {
  return values.reduce((total, value) => total + value, 0);
}

/** Shows a list one page at a time, and stays on that page when the list is refreshed. */
export class Pager {
  #first = 0;

  constructor(size = 25) {
    this.size = size;
  }

  /**
   * @template Item
   * @param {Item[]} items
   * @param {(visible: Item[]) => Child} render
   * @returns {Child}
   */
  show(items, render) {
    if (this.#first >= items.length) this.#first = 0;
    if (items.length <= this.size) return render(items);
    const [content, position] = [h("div", { class: "slot" }), h("span", { class: "muted" })];
    const turn = (pages = 0) => {
      this.#first += pages * this.size;
      const end = Math.min(this.#first + this.size, items.length);
      fill(content, render(items.slice(this.#first, end)));
      fill(position, `${number(this.#first + 1)}–${number(end)} of ${number(items.length)}`);
      previous.disabled = this.#first === 0;
      next.disabled = end === items.length;
    };
    const [previous, next] = [button("Previous", () => turn(-1)), button("Next", () => turn(1))];
    turn();
    return [content, h("div", { class: "pager" }, position, previous, next)];
  }
}
