import { AltairError } from "./error.js";
export type Login = {
    /**
     * a key of `altair-cli token create`, or another token that the brokers take
     */
    token?: string;
    user?: string;
    password?: string;
};
export type Address = {
    url: string;
    authorization: string | undefined;
};
/**
 * Who logs in: `token`, or `user` and `password`.
 *
 * @typedef {object} Login
 * @property {string} [token] a key of `altair-cli token create`, or another token that the brokers take
 * @property {string} [user]
 * @property {string} [password]
 */
/** @typedef {{ url: string, authorization: string | undefined }} Address */
/** The brokers of a cluster: which one is asked, and who asks. */
export declare class Brokers {
    #private;
    /**
     * @param {string | string[]} addresses
     * @param {Login} login
     */
    constructor(addresses: string | string[], login: Login);
    get count(): number;
    /** The turn that it is now. */
    get turn(): number;
    /** @param {number} turn @returns {Address} */
    at(turn: number): Address;
    /** The next one is asked from now on. Of all requests that failed at one broker, the first moves on. @param {number} turn */
    leave(turn: number): void;
    /** Moves on to a broker that answers: what cannot be sent again must not go to one that stands still. */
    find(): Promise<void>;
    /**
     * Asks the broker whose turn it is, once.
     * @param {string} path
     * @param {{ method: string, headers: Record<string, string>, body?: string | undefined }} what
     * @param {number} within ms
     * @returns {Promise<{ answer?: any, error?: AltairError, after?: number, isLeft?: boolean }>}
     */
    ask(path: string, { headers, ...what }: {
        method: string;
        headers: Record<string, string>;
        body?: string | undefined;
    }, within: number): Promise<{
        answer?: any;
        error?: AltairError;
        after?: number;
        isLeft?: boolean;
    }>;
}
