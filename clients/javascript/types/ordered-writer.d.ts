import type { ResponseShape } from "./response-shapes.js";
export type SendRequest = (path: string, text: string, shape: ResponseShape, startTime: number, idempotencyKey?: string) => Promise<any>;
export type PendingBatch = {
    acks: string | undefined;
    jsonMessages: string[];
    /**
     * Total length of `jsonMessages`.
     */
    chars: number;
    /**
     * False once the batch has been sent.
     */
    isOpen: boolean;
    /**
     * A receipt or an error for each message.
     */
    outcomes: Promise<any[]>;
};
/** @import { ResponseShape } from "./response-shapes.js" */
/**
 * Sends a JSON request body, with retries. The timeout is measured from `startTime`.
 *
 * @typedef {(path: string, text: string, shape: ResponseShape, startTime: number, idempotencyKey?: string) => Promise<any>} SendRequest
 */
/**
 * Messages that will be sent in one request. More can be added while the preceding write is in flight.
 *
 * @typedef {object} PendingBatch
 * @property {string | undefined} acks
 * @property {string[]} jsonMessages
 * @property {number} chars Total length of `jsonMessages`.
 * @property {boolean} isOpen False once the batch has been sent.
 * @property {Promise<any[]>} outcomes A receipt or an error for each message.
 */
/**
 * Preserves the call order of messages with the same key or explicit partition. Each write waits for the previous
 * write with the same ordering key, and messages that wait for the same write are batched into one request.
 */
export declare class OrderedWriter {
    #private;
    /** @param {SendRequest} send */
    constructor(send: SendRequest);
    /**
     * @param {string} topic
     * @param {string | undefined} acks
     * @param {Record<string, any>} message
     * @param {string} [idempotencyKey] It identifies a whole request, so the message is not batched with others.
     */
    write(topic: string, acks: string | undefined, message: Record<string, any>, idempotencyKey?: string): Promise<any>;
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
