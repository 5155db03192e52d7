import { CallGroup } from "./produce-call.js";
import type { AltairError } from "../error.js";
import type { ProduceCall, Producer } from "./produce-call.js";
export type ClusterState = {
    idleProducers: Producer[];
    unsupportedUntil: number;
};
export type RetriedBatch = {
    calls: ProduceCall[];
    chars: number;
};
export declare class SendQueue {
    #private;
    /** The number of unfinished groups that use this queue. */
    groupCount: number;
    /** @param {import("../broker-pool.js").Brokers} brokers @param {number} timeout @param {ClusterState} cluster */
    constructor(brokers: import("../broker-pool.js").Brokers, timeout: number, cluster: ClusterState);
    /** @param {CallGroup} group */
    add(group: CallGroup): void;
    /** @param {ProduceCall} call */
    release(call: ProduceCall, isWritten?: boolean): void;
    /** @param {ProduceCall[]} calls @param {AltairError} error @param {number} retryAfterMs */
    retryLater(calls: ProduceCall[], error: AltairError, retryAfterMs: number): void;
    /** @param {ProduceCall[]} calls @param {AltairError} error */
    fallBackToSeparateRequests(calls: ProduceCall[], error: AltairError): void;
}
