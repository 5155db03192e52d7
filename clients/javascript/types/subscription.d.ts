import { Brokers } from "./broker-pool.js";
import { Message } from "./message.js";
export type SubscribeOptions = {
    /**
     * Topic names. One can be a pattern: in `orders.*` the wildcard matches one name
     * segment, and in `orders.>` one or more.
     */
    topics: string | string[];
    /**
     * The consumer group to join. Its members share the partitions and commit their offsets.
     */
    group?: string;
    /**
     * Alias of `group`.
     */
    groupId?: string;
    /**
     * The start position: `earliest`, `latest`, `-100`, `@-15m` or `@2026-11-20T10:00Z`. In a
     * group, committed offsets take precedence. Default: `earliest` in a group, otherwise `latest`.
     */
    from?: string;
    /**
     * Delivers only matching messages, for example `header.region ~ "eu-*"`. A group counts
     * the other messages as consumed.
     */
    filter?: string;
    /**
     * Decodes keys and values that were written with a registered schema.
     */
    decode?: boolean;
    /**
     * True means `from: "earliest"`, and false means `from: "latest"`.
     */
    fromBeginning?: boolean;
    /**
     * Commits each message after it is handled. Default: true.
     */
    autoCommit?: boolean;
    /**
     * How long commits are batched, in milliseconds. Default: 1000.
     */
    autoCommitInterval?: number;
    /**
     * Time without data from the broker after which the subscription reconnects, in
     * milliseconds. Default: 10000. Ignored in browsers.
     */
    sessionTimeout?: number;
    /**
     * Interval between pings to the broker, in milliseconds. Default: 3000.
     */
    heartbeatInterval?: number;
};
export type Missed = {
    topic: string;
    partition: number;
    from: number;
    to: number;
};
export type Events = {
    /**
     * If the listener returns a promise, the next message is delivered
     * after it is fulfilled.
     */
    message: (message: Message) => unknown;
    /**
     * All existing messages have been received.
     */
    caughtUp: () => void;
    /**
     * Messages were deleted before this subscription consumed them.
     */
    missed: (gap: Missed) => void;
    /**
     * The subscription has failed. Without a listener, the error is thrown.
     */
    error: (error: Error) => void;
    /**
     * A connection was opened, for the first time or after a `disconnect`.
     */
    connect: () => void;
    /**
     * The connection was lost, and the subscription is reconnecting.
     */
    disconnect: () => void;
    /**
     * The subscription has ended.
     */
    close: () => void;
};
/**
 * A stream of messages. Consume it with `for await (const message of subscription)` or `on("message", …)`. If the
 * connection is lost, the subscription reconnects, to another broker if possible, and resumes from its position. In a
 * group, uncommitted messages are then redelivered.
 */
export declare class Subscription {
    #private;
    /**
     * @param {string[] | Brokers} brokers
     * @param {SubscribeOptions} options
     */
    constructor(brokers: string[] | Brokers, options: SubscribeOptions);
    /**
     * @template {keyof Events} Name
     * @param {Name} name
     * @param {Events[Name]} listener
     */
    on<Name extends keyof Events>(name: Name, listener: Events[Name]): this;
    /**
     * @template {keyof Events} Name
     * @param {Name} name
     * @param {Events[Name]} listener
     */
    off<Name extends keyof Events>(name: Name, listener: Events[Name]): this;
    /**
     * Commits this message, and all earlier messages of its partition, for the group. Only needed with
     * `autoCommit: false`.
     * @param {Message} message
     */
    commit(message: Message): void;
    /** Commits the handled messages and leaves the group. */
    close(): void;
    /**
     * A message counts as handled when the next one is requested. Leaving the loop closes the subscription, and the
     * current message is then redelivered unless it was committed.
     * @returns {AsyncGenerator<Message, void, undefined>}
     */
    [Symbol.asyncIterator](): AsyncGenerator<Message, void, undefined>;
}
