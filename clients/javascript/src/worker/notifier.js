/** Lets tasks wait until another task changes their shared state. */
export class Notifier {
  /** @type {Set<() => void>} */
  #waiters = new Set();

  /**
   * Resolves on the next call of `notify`, or after the timeout.
   * @param {number} [timeoutMs]
   * @returns {Promise<void>}
   */
  wait(timeoutMs) {
    return new Promise((resolve) => {
      const wake = () => {
        this.#waiters.delete(wake);
        clearTimeout(timer);
        resolve();
      };
      const timer = timeoutMs === undefined ? undefined : setTimeout(wake, timeoutMs);
      this.#waiters.add(wake);
    });
  }

  notify() {
    if (this.#waiters.size > 0) for (const wake of this.#waiters) wake();
  }
}
