import type { Brokers } from "../broker-pool.js";
import type { CallGroup } from "./produce-call.js";
/** @import { Brokers } from "../broker-pool.js" */
/** @import { CallGroup, ProduceCall } from "./produce-call.js" */
/**
 * @param {Brokers} brokers
 * @param {string} body
 * @param {number} count The number of messages in the body.
 * @param {number} deadline
 */
export declare function sendBatch(brokers: Brokers, body: string, count: number, deadline: number, idempotencyKey?: string): Promise<any>;
/**
 * Settles the calls of a group without sharing a request with other groups. Never rejects.
 * @param {Brokers} brokers
 * @param {CallGroup} group
 */
export declare function sendSeparately(brokers: Brokers, group: CallGroup): Promise<void>;
