// Limits the number of tasks that run at the same time.

export class Limiter {
  /** @type {((value?: undefined) => void)[]} */
  #waiting = [];
  #free;

  /** @param {number} slots */
  constructor(slots) {
    this.#free = slots;
  }

  /**
   * @template T
   * @param {() => Promise<T>} task
   */
  async run(task) {
    if (this.#free > 0) this.#free--;
    else await new Promise((resolve) => this.#waiting.push(resolve));
    try {
      return await task();
    } finally {
      const next = this.#waiting.shift();
      if (next) next();
      else this.#free++;
    }
  }
}
