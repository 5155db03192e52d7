/** Lets one task wait until another task changes their shared state. */
export class Notifier {
  /** @type {(() => void) | undefined} */
  #wake;

  /**
   * Resolves on the next call of `notify`, or after the timeout.
   * @param {number} [timeoutMs]
   * @returns {Promise<void>}
   */
  wait(timeoutMs) {
    return new Promise((resolve) => {
      const timer = timeoutMs === undefined ? undefined : setTimeout(resolve, timeoutMs);
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }

  notify() {
    this.#wake?.();
    this.#wake = undefined;
  }
}
