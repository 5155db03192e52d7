export type Socket = {
    send: (text: string) => void;
    close: () => void;
    /**
     * Stops reading, which applies backpressure to the broker.
     */
    pause?: () => void;
    resume?: () => void;
};
export type SocketListener = {
    onOpen: () => void;
    onMessage: (text: string) => void;
    /**
     * Called exactly once, even if the socket never opened.
     */
    onClose: () => void;
};
export type SocketOptions = {
    /**
     * In milliseconds.
     */
    heartbeatInterval: number;
    /**
     * In milliseconds.
     */
    sessionTimeout: number;
    /**
     * The value of the `Authorization` header.
     */
    authorization?: string | undefined;
};
/**
 * The WebSocket interface that a subscription uses. A socket without `pause` is closed when too many messages are
 * buffered.
 *
 * @typedef {object} Socket
 * @property {(text: string) => void} send
 * @property {() => void} close
 * @property {() => void} [pause] Stops reading, which applies backpressure to the broker.
 * @property {() => void} [resume]
 */
/**
 * @typedef {object} SocketListener
 * @property {() => void} onOpen
 * @property {(text: string) => void} onMessage
 * @property {() => void} onClose Called exactly once, even if the socket never opened.
 */
/**
 * @typedef {object} SocketOptions
 * @property {number} heartbeatInterval In milliseconds.
 * @property {number} sessionTimeout In milliseconds.
 * @property {string | undefined} [authorization] The value of the `Authorization` header.
 */
/**
 * Opens a WebSocket. In Node, this is a `NodeSocket`, which supports backpressure and detects an unresponsive broker.
 * Elsewhere, it is the browser's `WebSocket`.
 * @param {string} url
 * @param {SocketListener} listener
 * @param {SocketOptions} options
 * @returns {Promise<Socket>}
 */
export declare function openSocket(url: string, listener: SocketListener, options: SocketOptions): Promise<Socket>;
