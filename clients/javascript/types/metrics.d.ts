/** The counters of a client, its subscriptions and its workers. They start at 0 and only increase. */
export declare class Metrics {
    /** HTTP requests sent, including retries. */
    requests: number;
    /** Requests that repeated an earlier attempt. */
    retries: number;
    /** Requests that got an error or no response, including those that were then retried. */
    requestErrors: number;
    /** Switches to the next broker address. */
    failovers: number;
    /** Messages that were acknowledged, including those of `put` and `delete`. */
    messagesProduced: number;
    /** Messages that were rejected, or whose outcome is unknown, after all retries. */
    messagesFailed: number;
    /** Messages that subscriptions and workers delivered to the application, including redeliveries. */
    messagesConsumed: number;
    /** Connections that subscriptions lost. */
    disconnects: number;
}
