import { Brokers } from "./broker-pool.js";
import { Message } from "./message.js";
export type SubscribeOptions = {
    /**
     * one may be a pattern: `orders.*` is any one part, `orders.>` one or more
     */
    topics: string | string[];
    /**
     * share the topics with the other members of this group, which remembers how far it is
     */
    group?: string;
    /**
     * the same
     */
    groupId?: string;
    /**
     * where to begin: `earliest`, `latest`, `-100`, `@-15m`, `@2026-11-20T10:00Z`. A group begins there where
     * it has committed nothing. Unless told: `latest`, and `earliest` in a group
     */
    from?: string;
    /**
     * only messages that pass, such as `header.region ~ "eu-*"`; a group counts the others as handled
     */
    filter?: string;
    /**
     * true is `from: "earliest"`, false `from: "latest"`
     */
    fromBeginning?: boolean;
    /**
     * true unless told: a message is committed once it was handled
     */
    autoCommit?: boolean;
    /**
     * how long commits are gathered, in ms: 1000
     */
    autoCommitInterval?: number;
    /**
     * silence after which a broker counts as gone, in ms: 10000. Browsers decide by themselves
     */
    sessionTimeout?: number;
    /**
     * how often the broker is asked for a sign of life, in ms: 3000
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
     * the next one comes when the promise that this returns is fulfilled
     */
    message: (message: Message) => unknown;
    /**
     * all that there was has been read
     */
    caughtUp: () => void;
    /**
     * messages were removed before they were read here
     */
    missed: (gap: Missed) => void;
    /**
     * the subscription has ended; without a listener the error is thrown
     */
    error: (error: Error) => void;
    /**
     * the connection was lost, and is opened again
     */
    disconnect: () => void;
    /**
     * it has ended
     */
    close: () => void;
};
/**
 * Messages as they come: `for await (const message of subscription)`, or `on("message", …)`. It opens its connection again when it is
 * lost, at another broker if there is one, and goes on where it was. In a group, what was not committed by then comes again.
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
     * Remembers for the group that this message and all before it in its partition are done. Needed with `autoCommit: false` only.
     * @param {Message} message
     */
    commit({ topic, partition, offset }: Message): void;
    /** Commits what was handled, and leaves the group. */
    close(): void;
    /**
     * A message counts as handled when the next one is asked for. Whoever leaves the loop closes the subscription; the last message then
     * comes again unless it was committed.
     * @returns {AsyncGenerator<Message, void, undefined>}
     */
    [Symbol.asyncIterator](): AsyncGenerator<Message, void, undefined>;
}
