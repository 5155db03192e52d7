import { Message } from "../message.js";
export type LeasedDocument = import("../message.js").MessageDocument & {
    lease: string;
    attempt: number;
};
/** @typedef {import("../message.js").MessageDocument & { lease: string, attempt: number }} LeasedDocument */
/** A message that is leased to a worker. It adds only getters, so it can be produced again like any message. */
export declare class QueueMessage extends Message {
    #private;
    /** @param {LeasedDocument} document @param {{ signal: AbortSignal }} lease */
    constructor(document: LeasedDocument, lease: {
        signal: AbortSignal;
    });
    /** The number of this delivery, starting at 1. */
    get attempt(): number;
    /** Aborted if the lease is lost, after which another worker may get the message. A stop does not abort it. */
    get signal(): AbortSignal;
}
