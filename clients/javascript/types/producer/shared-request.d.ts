import { AltairError } from "../error.js";
import type { Brokers } from "../broker-pool.js";
import type { CallGroup, ProduceCall } from "./produce-call.js";
export type Producer = {
    id: string;
    sequence: number;
    isUsable: boolean;
};
export type SentCall = {
    call: ProduceCall;
    group: CallGroup;
};
export type RequestOwner = {
    /**
     * No call of the group is in the request any more.
     */
    onReturned: (group: CallGroup) => void;
    /**
     * The broker has rejected a call for now.
     */
    onRejected: () => void;
    /**
     * The calls need separate requests.
     */
    onRefused: (groups: CallGroup[], error: AltairError) => void;
};
export declare class SharedRequest {
    #private;
    /**
     * @param {Brokers} brokers
     * @param {RequestOwner} owner
     * @param {Producer} producer
     * @param {CallGroup[]} groups
     * @param {{ inheritsTrace: boolean, returnsRejectedCalls: boolean }} options
     */
    constructor(brokers: Brokers, owner: RequestOwner, producer: Producer, groups: CallGroup[], options: {
        inheritsTrace: boolean;
        returnsRejectedCalls: boolean;
    });
    /**
     * Resolves when every group has been returned to the owner. Never rejects.
     * @param {() => void} onResponse Called after the first complete response, or when there will be none.
     */
    run(onResponse: () => void): Promise<void>;
}
