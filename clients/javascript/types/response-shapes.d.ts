export type ResponseShape = (body: any) => boolean;
/** True for the body of a broker's own error. @type {ResponseShape} */
export declare const isProblem: ResponseShape;
/** @type {ResponseShape} */
export declare const isReceipt: ResponseShape;
/** @param {number} count The number of messages in the request. @returns {ResponseShape} */
export declare const isBatchReceipt: (count: number) => ResponseShape;
/** One line of the response to a shared request. @type {ResponseShape} */
export declare const isResultLine: ResponseShape;
/** @type {ResponseShape} */
export declare const isMessage: ResponseShape;
/** @type {ResponseShape} */
export declare const isKeyPage: ResponseShape;
/** @type {ResponseShape} */
export declare const isTopic: ResponseShape;
/** @type {ResponseShape} */
export declare const isTopicPage: ResponseShape;
/** @type {ResponseShape} */
export declare const isBrokerList: ResponseShape;
/** @type {ResponseShape} */
export declare const isOffsetList: ResponseShape;
/** @type {ResponseShape} */
export declare const isQueue: ResponseShape;
/** @type {ResponseShape} */
export declare const isDelivery: ResponseShape;
/** @type {ResponseShape} */
export declare const isSettleResult: ResponseShape;
/** The response to an action on one job. @type {ResponseShape} */
export declare const isJobActionResult: ResponseShape;
/** @type {ResponseShape} */
export declare const isCancellation: ResponseShape;
