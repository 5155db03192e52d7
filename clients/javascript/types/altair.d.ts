import { AltairError } from "./error.js";
import { Subscription } from "./subscription.js";
export type NewMessage = import("./serialize.js").NewMessage;
export type Acks = "all" | "leader" | "none";
export type Receipt = {
    topic: string;
    /**
     * null while the message waits for its time
     */
    partition: number;
    /**
     * null after `acks: "none"`
     */
    offset: number | null;
    /**
     * true if an earlier attempt had written it already
     */
    duplicate: boolean;
    /**
     * under this id it waits for its time, and can be cancelled
     */
    schedule_id?: string;
};
export type BatchResult = {
    partition: number;
    offset: number | null;
    schedule_id?: string;
} | {
    error: AltairError;
};
export type Settings = {
    timeout?: number;
} & import("./broker-pool.js").Login;
/** A cluster. Any of its brokers answers for all; with the addresses of several, one may be down. */
export declare class Altair {
    #private;
    /**
     * @param {string | string[]} addresses such as http://localhost:8080
     * @param {Settings} [settings]
     */
    constructor(addresses: string | string[], settings?: Settings);
    /**
     * Writes a message. Tried again until it is written, and written once whatever was lost on the way. Messages of one key are
     * written in the order of the calls, also if nobody waits for one before the next.
     * @param {NewMessage & { topic: string, acks?: Acks }} message
     * @returns {Promise<Receipt>}
     */
    produce({ topic, acks, ...message }: NewMessage & {
        topic: string;
        acks?: Acks;
    }): Promise<Receipt>;
    /**
     * Writes messages together, which is much faster than one by one. Tried again until all are written or nothing helps; some may
     * fail while others are written: see `results`, in the order of `messages`.
     * @param {{ topic: string, messages: NewMessage[], acks?: Acks }} batch
     * @returns {Promise<{ topic: string, written: number, results: BatchResult[] }>}
     */
    produceBatch({ topic, messages, acks, ...others }: {
        topic: string;
        messages: NewMessage[];
        acks?: Acks;
    }): Promise<{
        topic: string;
        written: number;
        results: BatchResult[];
    }>;
    /**
     * Reads topics as messages come, alone or as a member of a group.
     * @param {import("./subscription.js").SubscribeOptions} options
     */
    subscribe(options: import("./subscription.js").SubscribeOptions): Subscription;
    /**
     * Any other call of the broker's REST interface: `request("POST", "/topics", { name: "orders" })`.
     * @param {string} method
     * @param {string} path below /api/v1
     * @param {unknown} [body]
     * @returns {Promise<any>}
     */
    request(method: string, path: string, body?: unknown): Promise<any>;
}
