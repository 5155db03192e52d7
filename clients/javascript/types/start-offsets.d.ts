import type { Brokers } from "./broker-pool.js";
/**
 * Resolves to true if every partition has a committed offset. A group with members rejects the commit.
 * @param {Brokers} brokers
 * @param {string} group
 * @param {URLSearchParams} query The subscription's `topic`, `pattern` and `from` parameters.
 */
export declare function commitStartOffsets(brokers: Brokers, group: string, query: URLSearchParams): Promise<boolean>;
