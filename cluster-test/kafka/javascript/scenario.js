// The story that every client plays, and what must be true at its end.
//
// A thousand numbered records go to a topic and come back through a group. With `--kill-file` the program asks for a broker's death
// after half of them, and for its return after three quarters: it writes `kill` or `start` into that file and goes on; whoever does it
// removes the file.
import { existsSync, renameSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";

export const PARTITIONS = 4;
const RECORDS = 1000;
const KEYS = 50;
/** A client may need its session timeout and some of its back-offs. */
const PATIENCE_MS = 120_000;
/** Records to send at once. */
const LOT = 50;

const STAGES = [
  { first: 0, end: 500, wish: "" },
  { first: 500, end: 750, wish: "kill" },
  { first: 750, end: RECORDS, wish: "start" },
];

/** Which records to write, and the account of those that were read. */
export class Story {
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
    this.deadline = Date.now() + PATIENCE_MS;
    this.written = 0;
    this.again = 0;
    this.calm = 0;
    /** @type {Map<number, string>} Partition and offset of each record. */
    this.places = new Map();
    /** @type {Map<string, number>} Newest record of each key. */
    this.newest = new Map();
    /** @type {Map<number, number>} Offset after the last record read, by partition. */
    this.positions = new Map();
    /** @type {Error | undefined} */
    this.failure = undefined;
  }

  /** Writes all records, stage by stage, and reads each stage before the next.
   * @param {(records: { key: string, value: string }[]) => Promise<unknown>} write returns when the brokers have them
   * @param {(offsets: Map<number, number>) => Promise<unknown>} commit
   */
  async play(write, commit) {
    for (const { first, end, wish } of STAGES) {
      let lot = LOT;
      if (this.killFile && wish) {
        writeFileSync(`${this.killFile}.draft`, wish);
        renameSync(`${this.killFile}.draft`, this.killFile);
        // kafkajs forgets records whose partition moves to a broker that has already answered for others of the same call.
        lot = 1;
      }
      for (let number = first; number < end; number += lot) {
        const numbers = Array.from({ length: lot }, (_, more) => number + more);
        this.written = number + lot;
        await write(numbers.map((one) => ({ key: keyOf(one), value: String(one) })));
        if (this.isAsking()) await sleep(10);
      }
      while (this.isReading()) await sleep(50);
      await commit(this.positions);
      while (this.isAsking()) {
        if (Date.now() > this.deadline) throw new Error(`nobody did what ${this.killFile} says`);
        await sleep(50);
      }
    }
  }

  /** Notes a record that was read.
   * @param {number} partition
   * @param {number} offset
   * @param {string | undefined} key
   * @param {string | undefined} value
   */
  saw(partition, offset, key, value) {
    const number = Number(value);
    const place = `${partition}:${offset}`;
    const before = this.places.get(number);
    const newest = this.newest.get(String(key)) ?? -1;
    this.positions.set(partition, offset + 1);
    if (!(number >= 0 && number < this.written) || key !== keyOf(number)) {
      this.fail(`nobody wrote ${key}: ${value}`);
    } else if (before && before !== place) {
      this.fail(`record ${number} stands at ${before} and at ${place}`);
    } else if (before) {
      // A group may read again what it had not committed, after a change in the cluster.
      this.again += 1;
    } else if (number < newest) {
      this.fail(`record ${number} comes after ${newest} of the same key`);
    } else {
      this.places.set(number, place);
      this.newest.set(key, number);
      this.calm = Date.now() + 500;
    }
  }

  /** Keeps the first failure: who reads in a callback cannot throw it.
   * @param {unknown} failure
   */
  fail(failure) {
    this.failure ??= failure instanceof Error ? failure : new Error(String(failure));
  }

  /** Takes an error of a client that leaves it to its user to try again, as long as there is time and a broker is being killed.
   * @param {unknown} error
   */
  forgive(error) {
    if (!this.killFile || Date.now() > this.deadline) throw error;
  }

  /** Whether to go on reading: until all that was written has come, and then half a second for more. */
  isReading() {
    if (this.failure) throw this.failure;
    const missing = this.written - this.places.size;
    if (Date.now() > this.deadline) throw new Error(`${missing} of ${this.written} records have not come`);
    return missing > 0 || Date.now() < this.calm;
  }

  /** Compares the group's offsets by partition with what was read.
   * @param {Iterable<[number, number]>} committed
   */
  finish(committed) {
    const ends = new Array(PARTITIONS).fill(0);
    for (const place of this.places.values()) {
      const [partition, offset] = place.split(":").map(Number);
      ends[partition ?? 0] = Math.max(ends[partition ?? 0], (offset ?? 0) + 1);
    }
    const sum = ends.reduce((one, other) => one + other);
    if (sum !== RECORDS) throw new Error(`${RECORDS} records take the offsets up to ${ends}`);
    const stored = new Array(PARTITIONS).fill(0);
    for (const [partition, offset] of committed) stored[partition] = offset;
    if (String(stored) !== String(ends)) throw new Error(`read up to ${ends}, but committed ${stored}`);
  }

  isAsking() {
    return this.killFile !== undefined && existsSync(this.killFile);
  }
}

/** Plays a client's story as a program.
 * @param {(story: Story) => Promise<void>} play
 */
export async function tell(play) {
  const { positionals, values } = parseArgs({ allowPositionals: true, options: { "kill-file": { type: "string" } } });
  const [bootstrap, topic] = positionals;
  if (!bootstrap || !topic) {
    console.error("usage: node PROGRAM BOOTSTRAP TOPIC [--kill-file FILE]");
    process.exit(2);
  }
  const story = new Story(bootstrap, topic, values["kill-file"]);
  try {
    await play(story);
    console.log(`${RECORDS} records, ${story.again} read again`);
    process.exit(0);
  } catch (error) {
    console.error(error);
    process.exit(1);
  }
}

/** Some records have the same key.
 * @param {number} number
 */
function keyOf(number) {
  return `key-${number % KEYS}`;
}
