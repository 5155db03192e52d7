import { LeaseKeeper } from "./lease-keeper.js";
import { QueueEndpoint } from "./queue-endpoint.js";
import type { PrefetchBuffer } from "./prefetch-buffer.js";
import type { QueueMessage } from "./queue-message.js";
import type { PriorityWorkOptions, WorkOptions } from "./work-options.js";
export type QueueDescription = {
    endpoint: QueueEndpoint;
    leaseMs: number;
    isKeyed: boolean;
};
export type ActiveQueue = QueueDescription & {
    leases: LeaseKeeper;
    buffer: PrefetchBuffer;
};
/** Receives the messages of its queues for a `HandlerPool`, until it is stopped or gets a permanent error. */
export declare class QueueWorker {
    #private;
    /**
     * @param {import("../broker-pool.js").Brokers} brokers
     * @param {WorkOptions | PriorityWorkOptions} options
     * @param {(message: QueueMessage) => unknown} handler
     */
    constructor(brokers: import("../broker-pool.js").Brokers, options: WorkOptions | PriorityWorkOptions, handler: (message: QueueMessage) => unknown);
    run(): Promise<void>;
}
