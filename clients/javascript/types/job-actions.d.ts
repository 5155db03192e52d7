export type Position = string | {
    topic: string;
    partition: number;
    offset: number | null;
    schedule_id?: string;
};
export type RetryOutcome = "retried" | "redelivered" | "running" | "waiting" | "finished";
export type CancelOutcome = "cancelled" | "running" | "retrying" | "finished";
/**
 * A receipt, a message, or text such as `jobs/5@8`.
 *
 * @typedef {string | { topic: string, partition: number, offset: number | null, schedule_id?: string }} Position
 */
/**
 * `retried` ends a backoff, and `redelivered` repeats a finished job. The others are states of a job that is left alone.
 *
 * @typedef {"retried" | "redelivered" | "running" | "waiting" | "finished"} RetryOutcome
 */
/**
 * All but `cancelled` are states of a job that is left alone, because it has started.
 *
 * @typedef {"cancelled" | "running" | "retrying" | "finished"} CancelOutcome
 */
/**
 * @param {"retry" | "cancel"} action
 * @param {string} queue
 * @param {Position} position
 * @param {object} [fields]
 * @returns {import("./retries.js").RestRequest}
 */
export declare function jobActionRequest(action: "retry" | "cancel", queue: string, position: Position, fields?: object): import("./retries.js").RestRequest;
/**
 * @param {string | { schedule_id?: string }} delayed
 * @returns {import("./retries.js").RestRequest}
 */
export declare function cancelDelayedRequest(delayed: string | {
    schedule_id?: string;
}): import("./retries.js").RestRequest;
/**
 * Explains the error of a broker that does not know the path of a job action.
 * @param {import("./error.js").AltairError} error
 * @returns {never}
 */
export declare function rethrowWithUpgradeHint(error: import("./error.js").AltairError): never;
