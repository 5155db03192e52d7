import { Lease } from "./lease.js";
import type { Outcome } from "./outcome.js";
export type Settlement = {
    lease: Lease;
    outcome: Outcome;
    deadline: number;
};
export type LeaseKeeperListener = {
    onError: (error: unknown) => void;
    onFatalError: (error: unknown) => void;
    /**
     * Called after each response.
     */
    onProgress: () => void;
};
/**
 * Renews a worker's leases and sends their outcomes. One request is in flight at a time, and retries go first, so an
 * outcome never overtakes an earlier one.
 */
export declare class LeaseKeeper {
    #private;
    /**
     * @param {import("./queue-endpoint.js").QueueEndpoint} endpoint
     * @param {number} leaseMs
     * @param {LeaseKeeperListener} listener
     */
    constructor(endpoint: import("./queue-endpoint.js").QueueEndpoint, leaseMs: number, listener: LeaseKeeperListener);
    get unconfirmedCount(): number;
    /** The total time for which the event loop has been blocked, measured by how late the lease checks were. */
    get blockedMs(): number;
    /** Renews a lease until its outcome is confirmed. @param {string} token @param {number} startTime */
    hold(token: string, startTime: number): Lease;
    /** Returns false once the lease is lost or its outcome is confirmed. @param {Lease} lease */
    isHeld(lease: Lease): boolean;
    /** @param {Lease} lease @param {Outcome} outcome */
    settle(lease: Lease, outcome: Outcome): void;
    /** Sends the remaining outcomes. Every lease must have one. */
    close(): Promise<void>;
}
