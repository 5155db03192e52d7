// Checks that a successful response has the fields that the SDK relies on. A gateway or a login page can also respond
// with status 200 and a JSON body.

/** @typedef {(body: any) => boolean} ResponseShape */

/** @param {unknown} list @param {ResponseShape} isItem */
const isListOf = (list, isItem) => Array.isArray(list) && list.every(isItem);

/** True for the body of a broker's own error. @type {ResponseShape} */
export const isProblem = (body) => typeof body?.code === "string" && /^ALT-\d+$/.test(body.code);

/** A delayed message has no position, and a duplicate of an atomic batch has no offset. @type {ResponseShape} */
const isWritten = (body) =>
  typeof body?.schedule_id === "string" ||
  (Number.isInteger(body?.partition) && (Number.isInteger(body.offset) || body.offset === null));

/** @type {ResponseShape} */
export const isReceipt = (body) => isWritten(body) && typeof body.topic === "string";

/** @param {number} count The number of messages in the request. @returns {ResponseShape} */
export const isBatchReceipt = (count) => (body) =>
  isListOf(body?.results, (result) => isWritten(result) || isProblem(result?.error)) && body.results.length === count;

/** One line of the response to a shared request. @type {ResponseShape} */
export const isResultLine = (body) =>
  isListOf(body?.written, (written) => isReceipt(written?.receipt)) &&
  isListOf(body.failed, (failed) => isProblem(failed?.error) && Array.isArray(failed.indexes)) &&
  Array.isArray(body.deferred);

/** @type {ResponseShape} */
export const isMessage = (body) =>
  typeof body?.topic === "string" && Number.isInteger(body.offset) && Array.isArray(body.headers);

/** @type {ResponseShape} */
export const isKeyPage = (body) => isListOf(body?.keys, isMessage);

/** @type {ResponseShape} */
export const isTopic = (body) => typeof body?.name === "string" && Number.isInteger(body.partition_count);

/** @type {ResponseShape} */
export const isTopicPage = (body) => isListOf(body?.topics, (topic) => typeof topic?.name === "string");

/** @type {ResponseShape} */
export const isBrokerList = (body) => isListOf(body?.brokers, (broker) => Number.isInteger(broker?.id));

/** @type {ResponseShape} */
export const isOffsetList = (body) => isListOf(body?.offsets, (offset) => Number.isInteger(offset?.partition));

/** @type {ResponseShape} */
export const isQueue = (body) => typeof body?.mode === "string" && Number.isInteger(body.settings?.lease_ms);

/** @type {ResponseShape} */
export const isDelivery = (body) =>
  isListOf(body?.messages, (message) => isMessage(message) && typeof message.lease === "string");

/** @type {ResponseShape} */
export const isSettleResult = (body) =>
  Number.isInteger(body?.settled) && isListOf(body.refused, (refusal) => isProblem(refusal?.error));

/** The response to an action on one job. @type {ResponseShape} */
export const isJobActionResult = (body) =>
  isListOf(body?.results, (result) => typeof result?.outcome === "string" || isProblem(result?.error)) &&
  body.results.length === 1;

/** @type {ResponseShape} */
export const isCancellation = (body) => body?.cancelled === true;
