import { AltairError } from "./error.js";
import { Metrics } from "./metrics.js";
export type Credentials = {
    /**
     * An API token from `altair-cli token create`, or another bearer token that the brokers
     * accept.
     */
    token?: string;
    /**
     * Returns the current token. It is called for each request, connection and
     * `produce` call.
     */
    tokenSource?: () => string;
    user?: string;
    password?: string;
};
export type BrokerRequest = {
    method: string;
    headers: Record<string, string>;
    body?: string | Uint8Array<ArrayBuffer> | undefined;
    /**
     * Default: any JSON, or an empty body.
     */
    shape?: import("./response-shapes.js").ResponseShape | undefined;
    /**
     * Receives each line of a successful NDJSON response.
     */
    onLine?: ((document: any) => void) | undefined;
};
export type BrokerAddress = {
    url: string;
    authorization: string | undefined;
};
export type RequestWatchdog = (timeoutMs: number, abort: (elapsedMs: number) => void, url: string) => () => void;
/**
 * Either `token`, or `tokenSource`, or `user` and `password`.
 *
 * @typedef {object} Credentials
 * @property {string} [token] An API token from `altair-cli token create`, or another bearer token that the brokers
 *   accept.
 * @property {() => string} [tokenSource] Returns the current token. It is called for each request, connection and
 *   `produce` call.
 * @property {string} [user]
 * @property {string} [password]
 */
/**
 * @typedef {object} BrokerRequest
 * @property {string} method
 * @property {Record<string, string>} headers
 * @property {string | Uint8Array<ArrayBuffer> | undefined} [body]
 * @property {import("./response-shapes.js").ResponseShape | undefined} [shape] Default: any JSON, or an empty body.
 * @property {((document: any) => void) | undefined} [onLine] Receives each line of a successful NDJSON response.
 */
/** @typedef {{ url: string, authorization: string | undefined }} BrokerAddress */
/**
 * Calls `abort` when a pending request has timed out. Returns a function that stops watching the request.
 *
 * @typedef {(timeoutMs: number, abort: (elapsedMs: number) => void, url: string) => () => void} RequestWatchdog
 */
/** The broker addresses and their credentials. Requests go to the current broker, and fail over round-robin. */
export declare class Brokers {
    #private;
    /** Shared by the client and its subscriptions. */
    metrics: Metrics;
    /** True once a broker has accepted a shared request. */
    hasSharedRequests: boolean;
    /**
     * @param {string | string[]} addresses
     * @param {Credentials} credentials
     */
    constructor(addresses: string | string[], credentials: Credentials);
    get count(): number;
    /** Identifies the current broker for `addressAt` and `failOver`. */
    get cursor(): number;
    /** Identifies the caller's credentials, because a token source can choose a user for each call. */
    currentToken(): string;
    /** Throws if the token source fails. @param {number} cursor @returns {BrokerAddress} */
    addressAt(cursor: number): BrokerAddress;
    /**
     * Adds an advertised address, with the scheme and credentials of the first address. A loopback address of a remote
     * cluster is ignored, because it would send the credentials to an unrelated process on this machine.
     * @param {string} hostPort
     */
    add(hostPort: string): void;
    /**
     * Switches to the next broker. If several requests fail on the same broker, only the first causes a switch.
     * @param {number} cursor The cursor that the failed request used.
     */
    failOver(cursor: number): void;
    /** Switches to another broker in the background, if one is healthy. */
    tryAnotherBroker(): void;
    /** Fails over until a broker responds. A request that cannot be retried must not be sent to a hung broker. */
    selectLiveBroker(): Promise<void>;
    /**
     * Sends a request to the current broker, without retries.
     * @param {string} path
     * @param {BrokerRequest} init
     * @param {number} timeoutMs
     * @param {RequestWatchdog} [watch]
     * @returns {Promise<{ body?: any, error?: AltairError, retryAfterMs?: number, failedOver?: boolean }>}
     */
    send(path: string, { method, headers, body: requestBody, shape, onLine }: BrokerRequest, timeoutMs: number, watch?: RequestWatchdog): Promise<{
        body?: any;
        error?: AltairError;
        retryAfterMs?: number;
        failedOver?: boolean;
    }>;
}
/** Aborts at the timeout. @param {number} timeoutMs @param {(elapsedMs: number) => void} abort */
export declare function watchTimeout(timeoutMs: number, abort: (elapsedMs: number) => void): () => void;
