/**
 * Preserves the call order of messages with the same key or explicit partition. Each write waits for the previous
 * write with the same ordering key, and messages that wait for the same write form a group.
 */
export declare class OrderedWriter {
    #private;
    /** @param {import("../broker-pool.js").Brokers} brokers @param {number} timeout */
    constructor(brokers: import("../broker-pool.js").Brokers, timeout: number);
    /** @param {Record<string, any>} message @param {import("./produce-call.js").CallOptions} options */
    write(message: Record<string, any>, options: import("./produce-call.js").CallOptions): Promise<any>;
    /**
     * @param {string} topic
     * @param {string | undefined} acks
     * @param {Record<string, any>[]} messages
     * @param {{ atomic?: boolean, idempotencyKey?: string }} [options]
     */
    writeBatch(topic: string, acks: string | undefined, messages: Record<string, any>[], { atomic, idempotencyKey }?: {
        atomic?: boolean;
        idempotencyKey?: string;
    }): Promise<any>;
    /**
     * Runs a write that has its own request, in call order with all other writes of the same key.
     * @template Result
     * @param {string} topic
     * @param {string} keyBase64
     * @param {(startTime: number) => Promise<Result>} startWrite
     */
    writeKey<Result>(topic: string, keyBase64: string, startWrite: (startTime: number) => Promise<Result>): Promise<Result>;
}
