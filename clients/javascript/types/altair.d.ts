import { AltairError } from "./error.js";
import { Subscription } from "./subscription.js";
export type NewMessage = import("./serialize.js").MessageInput;
export type Acks = "all" | "leader" | "none";
export type Receipt = {
    topic: string;
    /**
     * Null for a delayed message.
     */
    partition: number;
    /**
     * Null with `acks: "none"`.
     */
    offset: number | null;
    /**
     * True if an earlier attempt had already written the message.
     */
    duplicate: boolean;
    /**
     * The ID of a delayed message, which can be used to cancel it.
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
} & import("./broker-pool.js").Credentials;
/** A client for an Altair cluster. Any broker can serve any request. Pass several addresses to enable failover. */
export declare class Altair {
    #private;
    /**
     * @param {string | string[]} addresses Broker URLs, such as http://localhost:8080.
     * @param {Settings} [settings]
     */
    constructor(addresses: string | string[], settings?: Settings);
    /**
     * Produces a message. Transient failures are retried without creating duplicates. Messages with the same key are
     * written in call order, even if the caller does not await each call.
     * @param {NewMessage & { topic: string, acks?: Acks }} message
     * @returns {Promise<Receipt>}
     */
    produce({ topic, acks, ...message }: NewMessage & {
        topic: string;
        acks?: Acks;
    }): Promise<Receipt>;
    /**
     * Produces several messages in one request, which is much faster than one request per message. Transient failures
     * are retried until the timeout. Some messages can fail while others are written, so check `results`, which has the
     * same order as `messages`.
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
     * Consumes topics as a stream, either standalone or as a member of a consumer group.
     * @param {import("./subscription.js").SubscribeOptions} options
     */
    subscribe(options: import("./subscription.js").SubscribeOptions): Subscription;
    /**
     * Calls any endpoint of the broker's REST API, for example `request("POST", "/topics", { name: "orders" })`.
     * @param {string} method
     * @param {string} path Relative to /api/v1.
     * @param {unknown} [body]
     * @returns {Promise<any>}
     */
    request(method: string, path: string, body?: unknown): Promise<any>;
}
