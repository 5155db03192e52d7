/** Lets tasks wait until another task changes their shared state. */
export declare class Notifier {
    #private;
    /**
     * Resolves on the next call of `notify`, or after the timeout.
     * @param {number} [timeoutMs]
     * @returns {Promise<void>}
     */
    wait(timeoutMs?: number): Promise<void>;
    notify(): void;
}
