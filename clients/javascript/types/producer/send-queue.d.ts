import type { CallGroup } from "./produce-call.js";
export declare class SendQueue {
    #private;
    /** @param {import("../broker-pool.js").Brokers} brokers @param {number} timeout */
    constructor(brokers: import("../broker-pool.js").Brokers, timeout: number);
    /** @param {CallGroup} group */
    add(group: CallGroup): void;
    /** @param {CallGroup} group */
    onReturned(group: CallGroup): void;
    onRejected(): void;
    /** @param {CallGroup[]} groups @param {import("../error.js").AltairError} error */
    onRefused(groups: CallGroup[], error: import("../error.js").AltairError): void;
}
