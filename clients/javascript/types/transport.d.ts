export type HttpRequest = {
    method: string;
    headers: Record<string, string>;
    body?: string | Uint8Array<ArrayBuffer> | undefined;
};
export type ResponseHead = Pick<Response, "url" | "status" | "statusText" | "ok" | "type"> & {
    headers: Pick<Headers, "get">;
};
export type BodyListener = (head: ResponseHead, text: string) => void;
export type HttpExchange = {
    /**
     * Resolves at the end of the body.
     */
    finished: Promise<ResponseHead>;
    abort: (reason: Error) => void;
};
/**
 * Starts a request that follows no redirects: one can turn a POST into a GET, whose success says nothing about the
 * write. Throws if the request is invalid.
 * @param {string} url
 * @param {HttpRequest} request
 * @param {BodyListener} onBody
 * @returns {HttpExchange}
 */
export declare function startExchange(url: string, request: HttpRequest, onBody: BodyListener): HttpExchange;
