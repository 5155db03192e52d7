// The produce and consume scenario that every JavaScript client runs, and its checks.
//
// The client produces 1,000 numbered records to a topic and consumes them in a consumer group. With a kill
// file, it requests a broker kill after half of the records, and a restart after three quarters. To make a
// request, it writes `kill` or `start` to the file and continues. The test runner carries out the request and
// then deletes the file.
import { existsSync, renameSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";

export const PARTITIONS = 4;
const RECORDS = 1000;
const KEYS = 50;
/** Allows for the client's session timeout plus several retry backoffs. */
const TIMEOUT_MS = 120_000;
/** Number of records per produce call. */
const BATCH_SIZE = 50;

const STAGES = [
  { first: 0, end: 500, action: "" },
  { first: 500, end: 750, action: "kill" },
  { first: 750, end: RECORDS, action: "start" },
];

/** Decides which records to produce, and validates the records that are consumed. */
export class Scenario {
  /**
   * @param {string} bootstrap
   * @param {string} topic
   * @param {string | undefined} killFile
   */
  constructor(bootstrap, topic, killFile) {
    this.brokers = bootstrap.split(",");
    this.topic = topic;
    this.group = `${topic}-readers`;
    this.killFile = killFile;
    this.deadline = Date.now() + TIMEOUT_MS;
    this.produced = 0;
    this.reread = 0;
    this.quietUntil = 0;
    /** @type {Map<number, string>} Partition and offset of each record. */
    this.locations = new Map();
    /** @type {Map<string, number>} Number of the last consumed record of each key. */
    this.lastByKey = new Map();
    /** @type {Map<number, number>} Offset after the last record read, by partition. */
    this.positions = new Map();
    /** @type {Error | undefined} */
    this.failure = undefined;
  }

  /**
   * Produces the records stage by stage. Each stage is consumed and committed before the next one starts.
   * @param {(records: { key: string, value: string }[]) => Promise<unknown>} produce resolves once they are acknowledged
   * @param {(offsets: Map<number, number>) => Promise<unknown>} commit
   */
  async run(produce, commit) {
    for (const { first, end, action } of STAGES) {
      let batchSize = BATCH_SIZE;
      if (this.killFile && action) {
        writeFileSync(`${this.killFile}.tmp`, action);
        renameSync(`${this.killFile}.tmp`, this.killFile);
        // Send one record per call. kafkajs drops records whose partition moves to a broker that has already
        // responded for other records of the same call.
        batchSize = 1;
      }
      for (let number = first; number < end; number += batchSize) {
        const numbers = Array.from({ length: batchSize }, (_, index) => number + index);
        this.produced = number + batchSize;
        await produce(numbers.map((n) => ({ key: keyOf(n), value: String(n) })));
        if (this.isRequestPending()) await sleep(10);
      }
      while (this.shouldPoll()) await sleep(50);
      await commit(this.positions);
      while (this.isRequestPending()) {
        if (Date.now() > this.deadline) throw new Error(`timed out waiting for the request in ${this.killFile}`);
        await sleep(50);
      }
    }
  }

  /**
   * Validates and tracks a consumed record.
   * @param {number} partition
   * @param {number} offset
   * @param {string | undefined} key
   * @param {string | undefined} value
   */
  onRecord(partition, offset, key, value) {
    const number = Number(value);
    const location = `${partition}:${offset}`;
    const previous = this.locations.get(number);
    const last = this.lastByKey.get(String(key)) ?? -1;
    this.positions.set(partition, offset + 1);
    if (!(number >= 0 && number < this.produced) || key !== keyOf(number)) {
      this.fail(`record ${key}: ${value} was never produced`);
    } else if (previous && previous !== location) {
      this.fail(`record ${number} is duplicated at ${previous} and ${location}`);
    } else if (previous) {
      // After a failover or rebalance, a group may reread records that it had not committed.
      this.reread += 1;
    } else if (number < last) {
      this.fail(`record ${number} is out of order: it follows ${last} with the same key`);
    } else {
      this.locations.set(number, location);
      this.lastByKey.set(key, number);
      this.quietUntil = Date.now() + 500;
    }
  }

  /**
   * Stores the first failure, because a consumer callback cannot throw it to the main loop.
   * @param {unknown} failure
   */
  fail(failure) {
    this.failure ??= failure instanceof Error ? failure : new Error(String(failure));
  }

  /**
   * Handles an error from a client that leaves retries to the application. Rethrows it unless the test kills
   * brokers and the deadline has not passed.
   * @param {unknown} error
   */
  throwUnlessRetriable(error) {
    if (!this.killFile || Date.now() > this.deadline) throw error;
  }

  /** Returns true until all records have arrived, and for 0.5 s more to catch unexpected ones. */
  shouldPoll() {
    if (this.failure) throw this.failure;
    const missing = this.produced - this.locations.size;
    if (Date.now() > this.deadline) throw new Error(`timed out with ${missing} of ${this.produced} records missing`);
    return missing > 0 || Date.now() < this.quietUntil;
  }

  /**
   * Checks the committed offsets against the consumed records.
   * @param {Iterable<[number, number]>} committed
   */
  verifyOffsets(committed) {
    const endOffsets = new Array(PARTITIONS).fill(0);
    for (const location of this.locations.values()) {
      const [partition, offset] = location.split(":").map(Number);
      endOffsets[partition ?? 0] = Math.max(endOffsets[partition ?? 0], (offset ?? 0) + 1);
    }
    const sum = endOffsets.reduce((total, offset) => total + offset);
    if (sum !== RECORDS) throw new Error(`the end offsets ${endOffsets} do not add up to ${RECORDS}`);
    const committedOffsets = new Array(PARTITIONS).fill(0);
    for (const [partition, offset] of committed) committedOffsets[partition] = offset;
    if (String(committedOffsets) !== String(endOffsets))
      throw new Error(`consumed up to ${endOffsets}, but committed ${committedOffsets}`);
  }

  isRequestPending() {
    return this.killFile !== undefined && existsSync(this.killFile);
  }
}

/**
 * Parses the command line, runs a client and exits with its result.
 * @param {(scenario: Scenario) => Promise<void>} run
 */
export async function runMain(run) {
  const { positionals, values } = parseArgs({ allowPositionals: true, options: { "kill-file": { type: "string" } } });
  const [bootstrap, topic] = positionals;
  if (!bootstrap || !topic) {
    console.error("usage: node PROGRAM BOOTSTRAP TOPIC [--kill-file FILE]");
    process.exit(2);
  }
  const scenario = new Scenario(bootstrap, topic, values["kill-file"]);
  try {
    await run(scenario);
    console.log(`${RECORDS} records, ${scenario.reread} reread`);
    process.exit(0);
  } catch (error) {
    console.error(error);
    process.exit(1);
  }
}

/**
 * Returns the key of a record. Several records share each key.
 * @param {number} number
 */
function keyOf(number) {
  return `key-${number % KEYS}`;
}
