import { AltairError } from "./error.js";
import { Message } from "./message.js";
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
     * Null for a delayed message, and for a duplicate of an atomic batch.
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
    /**
     * Set if the broker stores messages in memory, and loses them when it exits.
     */
    in_memory?: true;
};
export type BatchResult = {
    partition: number;
    offset: number | null;
    schedule_id?: string;
    in_memory?: true;
} | {
    error: AltairError;
};
export type Settings = {
    timeout?: number;
} & import("./broker-pool.js").Credentials;
export type NewTopic = {
    name: string;
    partitions?: number;
    replicationFactor?: number;
    /**
     * Topic settings, such as `{ retention: "7d" }`.
     */
    config?: Record<string, string>;
    labels?: Record<string, string>;
};
import type { Condition, Key } from "./key-requests.js";
import type { QueueMessage } from "./worker/queue-message.js";
import type { PriorityWorkOptions, WorkOptions } from "./worker/work-options.js";
/** @typedef {import("./serialize.js").MessageInput} NewMessage */
/**
 * Has no effect: every write is idempotent, so the broker acknowledges it only once it is on disk on a
 * majority of replicas (`all`).
 *
 * @typedef {"all" | "leader" | "none"} Acks
 */
/**
 * @typedef {object} Receipt
 * @property {string} topic
 * @property {number} partition Null for a delayed message.
 * @property {number | null} offset Null for a delayed message, and for a duplicate of an atomic batch.
 * @property {boolean} duplicate True if an earlier attempt had already written the message.
 * @property {string} [schedule_id] The ID of a delayed message, which can be used to cancel it.
 * @property {true} [in_memory] Set if the broker stores messages in memory, and loses them when it exits.
 */
/** @typedef {{ partition: number, offset: number | null, schedule_id?: string, in_memory?: true } | { error: AltairError }} BatchResult */
/**
 * Client settings. `timeout` limits the total time of a request, including retries, in milliseconds. Default: 30000.
 *
 * @typedef {{ timeout?: number } & import("./broker-pool.js").Credentials} Settings
 */
/**
 * A topic to create. Omitted fields get the broker's defaults.
 *
 * @typedef {object} NewTopic
 * @property {string} name
 * @property {number} [partitions]
 * @property {number} [replicationFactor]
 * @property {Record<string, string>} [config] Topic settings, such as `{ retention: "7d" }`.
 * @property {Record<string, string>} [labels]
 */
/** @import { Condition, Key } from "./key-requests.js" */
/** @import { ResponseShape } from "./response-shapes.js" */
/** @import { QueueMessage } from "./worker/queue-message.js" */
/** @import { PriorityWorkOptions, WorkOptions } from "./worker/work-options.js" */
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
     * written in call order, even if the caller does not await each call. Calls with the same `idempotencyKey` and
     * message write only once, even from different processes. Concurrent calls share requests.
     *
     * Aborting `signal` rejects the call with the signal's reason. If the message was already sent, it may be written.
     * @param {NewMessage & { topic: string, acks?: Acks, idempotencyKey?: string, signal?: AbortSignal }} message
     * @returns {Promise<Receipt>}
     */
    produce({ topic, acks, idempotencyKey, signal, ...message }: NewMessage & {
        topic: string;
        acks?: Acks;
        idempotencyKey?: string;
        signal?: AbortSignal;
    }): Promise<Receipt>;
    /**
     * Produces several messages in one request. Transient failures
     * are retried until the timeout. Some messages can fail while others are written, so check `results`, which has the
     * same order as `messages`. With `atomic`, either all messages are written or none.
     * @param {{ topic: string, messages: NewMessage[], acks?: Acks, atomic?: boolean, idempotencyKey?: string }} batch
     * @returns {Promise<{ topic: string, written: number, results: BatchResult[] }>}
     */
    produceBatch({ topic, messages, acks, atomic, idempotencyKey, ...others }: {
        topic: string;
        messages: NewMessage[];
        acks?: Acks;
        atomic?: boolean;
        idempotencyKey?: string;
    }): Promise<{
        topic: string;
        written: number;
        results: BatchResult[];
    }>;
    /**
     * Returns the current message of a key, or null if the key is absent or deleted. The topic needs `key_index`.
     * @param {string} topic
     * @param {Key} key
     * @param {import("./key-requests.js").GetOptions} [options]
     * @returns {Promise<Message | null>}
     */
    get(topic: string, key: Key, options?: import("./key-requests.js").GetOptions): Promise<Message | null>;
    /**
     * Sets the value of a key, in call order with all other writes of that key. Transient failures are retried without
     * applying the write twice. The topic needs `key_index`.
     * @param {string} topic
     * @param {Key} key
     * @param {unknown} value Encoded as by `produce`. Null deletes the key.
     * @param {import("./key-requests.js").PutOptions} [options]
     * @returns {Promise<Receipt & { offset: number }>}
     */
    put(topic: string, key: Key, value: unknown, options?: import("./key-requests.js").PutOptions): Promise<Receipt & {
        offset: number;
    }>;
    /**
     * Deletes a key by writing a tombstone. Without a condition, it also succeeds if the key is absent.
     * @param {string} topic
     * @param {Key} key
     * @param {Pick<Condition, "ifOffset" | "ifExists">} [condition]
     */
    delete(topic: string, key: Key, condition?: Pick<Condition, "ifOffset" | "ifExists">): Promise<Receipt & {
        offset: number;
    }>;
    /**
     * Yields the current message of each key, in no particular order. A key that is written during the listing can be
     * repeated. The topic needs `key_index`.
     * @param {string} topic
     * @param {import("./key-requests.js").ListOptions} [options]
     * @returns {AsyncGenerator<Message, void, undefined>}
     */
    keys(topic: string, options?: import("./key-requests.js").ListOptions): AsyncGenerator<Message, void, undefined>;
    /**
     * Returns a snapshot of the counters of this client, its subscriptions and its workers.
     * @returns {import("./metrics.js").Metrics}
     */
    metrics(): import("./metrics.js").Metrics;
    /**
     * Consumes topics as a stream, either standalone or as a member of a consumer group.
     * @param {import("./subscription.js").SubscribeOptions} options
     */
    subscribe(options: import("./subscription.js").SubscribeOptions): Subscription;
    /**
     * Calls the handler for each message of a queue, and renews the message's lease meanwhile. Returning acknowledges
     * the message. Throwing `Reject` dead-letters it, `Retry` delays it, and any other error counts as a failed attempt.
     *
     * Resolves after `options.signal` has stopped the worker. Rejects after a permanent error, such as an unknown queue
     * or revoked credentials. In both cases, all handlers have finished or exceeded `options.timeLimit`. Unavailable
     * brokers are retried indefinitely.
     * @overload
     * @param {PriorityWorkOptions | WorkOptions} options
     * @param {(message: QueueMessage) => unknown} handler
     * @returns {Promise<void>}
     * @overload
     * @param {WorkOptions} options
     * @param {(message: QueueMessage) => unknown} handler
     * @returns {Promise<void>}
     */
    work(options: PriorityWorkOptions | WorkOptions, handler: (message: QueueMessage) => unknown): Promise<void>;
    /**
     * Calls the handler for each message of a queue, and renews the message's lease meanwhile. Returning acknowledges
     * the message. Throwing `Reject` dead-letters it, `Retry` delays it, and any other error counts as a failed attempt.
     *
     * Resolves after `options.signal` has stopped the worker. Rejects after a permanent error, such as an unknown queue
     * or revoked credentials. In both cases, all handlers have finished or exceeded `options.timeLimit`. Unavailable
     * brokers are retried indefinitely.
     * @overload
     * @param {PriorityWorkOptions | WorkOptions} options
     * @param {(message: QueueMessage) => unknown} handler
     * @returns {Promise<void>}
     * @overload
     * @param {WorkOptions} options
     * @param {(message: QueueMessage) => unknown} handler
     * @returns {Promise<void>}
     */
    work(options: WorkOptions, handler: (message: QueueMessage) => unknown): Promise<void>;
    /**
     * Ends a job's backoff, or delivers a finished job again, only to this queue or subscription. The request is not
     * repeated after an unknown outcome.
     * @param {string} queue
     * @param {import("./job-actions.js").Position} position
     * @param {{ unfinishedOnly?: boolean }} [options] `unfinishedOnly` leaves a finished job alone.
     * @returns {Promise<import("./job-actions.js").RetryOutcome>}
     */
    retryJob(queue: string, position: import("./job-actions.js").Position, options?: {
        unfinishedOnly?: boolean;
    }): Promise<import("./job-actions.js").RetryOutcome>;
    /**
     * Cancels a job, even if it is running. Resolves to false if it was already finished.
     * @param {string} queue
     * @param {import("./job-actions.js").Position} position
     * @returns {Promise<boolean>}
     */
    cancelJob(queue: string, position: import("./job-actions.js").Position): Promise<boolean>;
    /**
     * Cancels a job unless it has started. The receipt or `schedule_id` of a delayed job also works once it is due.
     * @param {string} queue
     * @param {import("./job-actions.js").Position} job
     * @returns {Promise<import("./job-actions.js").CancelOutcome>}
     */
    cancelWaitingJob(queue: string, job: import("./job-actions.js").Position): Promise<import("./job-actions.js").CancelOutcome>;
    /**
     * Cancels a delayed message. Resolves to false if it is due, already cancelled or unknown.
     * @param {string | { schedule_id?: string }} delayed The message's receipt, or its `schedule_id`.
     * @returns {Promise<boolean>}
     */
    cancelDelayed(delayed: string | {
        schedule_id?: string;
    }): Promise<boolean>;
    /**
     * Creates a topic, or fails with ALT-2101 if it exists. That error is also possible after a lost response.
     * @param {NewTopic} topic
     * @returns {Promise<void>}
     */
    createTopic(topic: NewTopic): Promise<void>;
    /**
     * Creates a topic unless it exists, in which case it changes nothing and needs no create permission.
     * @param {NewTopic} topic
     * @returns {Promise<void>}
     */
    ensureTopic(topic: NewTopic): Promise<void>;
    /**
     * Adds the addresses that the brokers advertise, so that a client with one address can fail over. It needs the
     * describe permission on the cluster. Do not use it behind a load balancer that hides the brokers.
     * @returns {Promise<void>}
     */
    discover(): Promise<void>;
    /**
     * Calls any endpoint of the broker's REST API, for example `request("POST", "/topics", { name: "orders" })`.
     * @param {string} method
     * @param {string} path Relative to /api/v1.
     * @param {unknown} [body]
     * @returns {Promise<any>}
     */
    request(method: string, path: string, body?: unknown): Promise<any>;
}
