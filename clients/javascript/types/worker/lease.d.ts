/** The lease of one delivery. All times are those of `performance.now()`. */
export declare class Lease {
    #private;
    token: string;
    /** Called once, when the lease is lost. */
    onLost: () => void;
    /** @param {string} token @param {number} durationMs @param {number} startTime */
    constructor(token: string, durationMs: number, startTime: number);
    get signal(): AbortSignal;
    /** @param {number} startTime */
    restart(startTime: number): void;
    /**
     * Continues with the lease of a redelivery. Returns false if the handler may have given up early, because its result
     * must then not settle the new lease.
     * @param {string} token @param {number} startTime
     */
    tryAdopt(token: string, startTime: number): boolean;
    /** Returns true once per third of the duration. @param {number} now */
    takeRenewal(now: number): boolean;
    /** Marks an expired lease as lost, and returns true if the lease is lost for any reason. */
    checkLost(now?: number): boolean;
    markLost(): void;
    /** A settled lease cannot expire. */
    markSettled(): void;
    /** Aborts the signal, although the lease is still held. @param {Error} reason */
    abort(reason: Error): void;
}
