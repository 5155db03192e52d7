export type Send = (path: string, text: string, since: number) => Promise<any>;
export type Group = {
    acks: string | undefined;
    texts: string[];
    letters: number;
    isOpen: boolean;
    /**
     * a receipt or an error for each
     */
    outcomes: Promise<any[]>;
};
/** @typedef {(path: string, text: string, since: number) => Promise<any>} Send `since` is when the time for it began */
/**
 * Messages that go together. As long as those before them are on their way, others may join.
 *
 * @typedef {object} Group
 * @property {string | undefined} acks
 * @property {string[]} texts
 * @property {number} letters
 * @property {boolean} isOpen
 * @property {Promise<any[]>} outcomes a receipt or an error for each
 */
/**
 * Keeps the messages of one key in the order in which they were given: each follows the last one, and those that wait for the same one
 * go together.
 */
export declare class Writes {
    #private;
    /** @param {Send} send */
    constructor(send: Send);
    /**
     * @param {string} topic
     * @param {string | undefined} acks
     * @param {Record<string, any>} message
     */
    one(topic: string, acks: string | undefined, message: Record<string, any>): Promise<any>;
    /**
     * @param {string} topic
     * @param {string | undefined} acks
     * @param {Record<string, any>[]} messages
     */
    many(topic: string, acks: string | undefined, messages: Record<string, any>[]): Promise<any>;
}
