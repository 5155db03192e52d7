import { AltairError } from "../error.js";
import type { Brokers } from "../broker-pool.js";
import type { ProduceCall } from "./produce-call.js";
export type RequestOwner = {
    /**
     * The call has ended, or can be sent as a new one.
     */
    release: (call: ProduceCall, isWritten?: boolean) => void;
    retryLater: (calls: ProduceCall[], error: AltairError, retryAfterMs: number) => void;
    fallBackToSeparateRequests: (calls: ProduceCall[], error: AltairError) => void;
};
export declare class SharedRequest {
    #private;
    /** @param {Brokers} brokers @param {RequestOwner} owner @param {ProduceCall[]} calls */
    constructor(brokers: Brokers, owner: RequestOwner, calls: ProduceCall[]);
    /** Never rejects. */
    run(): Promise<void>;
}
