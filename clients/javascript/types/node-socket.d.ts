/** A WebSocket client built on `node:http`. The built-in one cannot pause. */
export declare class NodeSocket {
    #private;
    /**
     * @param {string} url
     * @param {import("./socket.js").SocketListener} listener
     * @param {import("./socket.js").SocketOptions} options
     */
    constructor(url: string, listener: import("./socket.js").SocketListener, { heartbeatInterval, sessionTimeout, authorization }: import("./socket.js").SocketOptions);
    /** @param {string} text */
    send(text: string): void;
    close(): void;
    pause(): void;
    resume(): void;
}
