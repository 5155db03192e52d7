// Calls to the broker that served this page, and the shapes of its answers.

/**
 * @typedef {object} Partition
 * @property {number} partition
 * @property {number | null} leader
 * @property {number} leader_epoch
 * @property {number | null} preferred_leader
 * @property {number[]} replicas
 * @property {number[]} isr
 * @property {number | null} [log_start_offset]
 * @property {number | null} [high_watermark]
 * @property {number | null} [size_bytes]
 */
/**
 * @typedef {object} Topic
 * @property {string} name
 * @property {number} partition_count
 * @property {number} replication_factor
 * @property {string} status
 * @property {Record<string, string>} config
 * @property {string[]} overridden
 * @property {Record<string, string>} labels
 * @property {boolean} protected it can neither be deleted nor told to keep less
 * @property {Partition[]} partitions
 */
/** @typedef {{ name: string, topic_id: string, deleted_ms: number, left_ms: number }} DeletedTopic */
/** @typedef {import("./record-form.js").Header} Header */
/**
 * @typedef {object} Message
 * @property {string} topic
 * @property {number} partition
 * @property {number} offset
 * @property {number} timestamp_ms
 * @property {string | null} [key]
 * @property {string} [key_base64]
 * @property {string | null} [value]
 * @property {string} [value_base64]
 * @property {Header[]} headers
 */
/**
 * @typedef {object} GroupPartition
 * @property {string} topic
 * @property {number} partition
 * @property {string | null} member_id
 * @property {number | null} committed_offset
 * @property {number | null} high_watermark
 * @property {number | null} lag_records
 * @property {number | null} lag_ms
 * @property {number | null} lost_records messages that were removed before they were read
 */
/**
 * @typedef {object} Member
 * @property {string} member_id
 * @property {string | null} instance_id
 * @property {string} client_id
 * @property {string} host
 * @property {boolean} away
 * @property {number} joined_ms
 * @property {number} partitions how many it reads
 */
/**
 * @typedef {object} Group
 * @property {string} group_id
 * @property {string} state
 * @property {boolean} paused
 * @property {boolean} [pausable] false while its members use the Kafka classic protocol
 * @property {number} member_count
 * @property {string[]} topics
 * @property {string} assignor
 * @property {number | null} [lag_records]
 * @property {number | null} [lag_ms]
 * @property {number | null} [lost_records] messages that were removed before they were read
 * @property {{ reason: string, time_ms: number | null, moved: number } | null} [last_rebalance]
 * @property {Member[]} [members]
 * @property {GroupPartition[]} [partitions]
 */
/**
 * @typedef {object} Broker
 * @property {number} id
 * @property {string} state
 * @property {string} grpc_address
 * @property {string} http_address
 * @property {string} rack
 * @property {number} leaders
 * @property {number} replicas
 * @property {string} metadata_role
 * @property {string} version
 * @property {string[]} [leads]
 * @property {string[]} [follows]
 */
/**
 * @typedef {object} Cluster
 * @property {string} cluster_id
 * @property {string} cluster_name
 * @property {string} verdict
 * @property {string[]} reasons
 * @property {number | null} controller_id
 * @property {number} topics
 * @property {number} partitions
 * @property {string[]} leaderless
 * @property {string[]} [without_majority]
 * @property {string[]} under_replicated
 * @property {number | null} [stale_ms] how old all of this is, if no majority of the brokers confirms it
 * @property {Broker[]} brokers
 */
/**
 * @typedef {object} Rates
 * @property {number} time_ms
 * @property {number} records_in_per_second
 * @property {number} bytes_in_per_second
 * @property {number} records_out_per_second
 * @property {number} bytes_out_per_second
 */
/** @typedef {{ name: string, records_per_second: number, bytes_per_second: number, size_bytes: number }} TopicRate */
/** @typedef {Rates & { connections: number, topics: TopicRate[], history: Rates[] }} Stats */
/** @typedef {{ topic: string, partition: number, from: number | null, to: number | null }} Move */
/**
 * @typedef {object} QueuePartition
 * @property {string} topic
 * @property {number} partition
 * @property {number | null} committed_offset all before this one are done
 * @property {number | null} high_watermark
 * @property {number | null} lag_records
 * @property {number | null} lag_ms
 * @property {number | null} leased_records
 * @property {number | null} waiting_records
 */
/**
 * @typedef {object} QueueSettings
 * @property {number} lease_ms
 * @property {number} max_attempts
 * @property {number} backoff_first_ms
 * @property {number} backoff_most_ms
 * @property {number | null} ttl_ms
 * @property {string | null} dead_letter_topic
 * @property {string | null} filter
 */
/**
 * @typedef {object} Attempt
 * @property {string} webhook_id
 * @property {number} time_ms
 * @property {number | null} status null if there was no answer
 * @property {number} took_ms
 * @property {string | null} error
 * @property {string} answer
 */
/**
 * @typedef {object} Endpoint
 * @property {string} url
 * @property {string[]} headers
 * @property {number} batch
 * @property {number} rate
 * @property {number} timeout_ms
 * @property {number} max_in_flight
 * @property {number} connect_timeout_ms
 * @property {number} probe_every_ms 0 = never
 * @property {number | null} old_secret_until_ms
 * @property {string | null} circuit
 * @property {number | null} open_since_ms
 * @property {number | null} silent_since_ms it gets nothing, and accepts no connection since then
 * @property {string | null} last_fault such as `refused`
 * @property {number} in_flight
 * @property {number} window
 * @property {number} delivered
 * @property {number} failed
 * @property {number | null} pause_ms it asked for a pause that lasts for so long yet
 * @property {Attempt[]} attempts
 */
/**
 * @typedef {object} Queue
 * @property {string} name
 * @property {string} mode
 * @property {string[]} topics
 * @property {boolean} paused
 * @property {string | null} paused_reason
 * @property {number | null} lag_records messages that are not done
 * @property {number | null} lag_ms
 * @property {number | null} leased_records
 * @property {number | null} waiting_records
 * @property {number} dead_letters
 * @property {QueueSettings} settings
 * @property {Endpoint | null} endpoint
 * @property {QueuePartition[]} partitions
 * @property {string[]} [secrets] only in the answer to the change that made them
 */
/** @typedef {{ key?: string | null, key_base64?: string, value?: string | null, value_base64?: string, headers: Header[] }} Content */
/**
 * @typedef {object} Letter
 * @property {string} id
 * @property {string} reason
 * @property {number} attempts
 * @property {string} error
 * @property {string} origin
 * @property {string} queue
 * @property {number} time_ms
 */
/** @typedef {Letter & Content} DeadLetter */
/** @typedef {{ topic: string, letters: number, queues: string[] }} DeadLetterTopic */
/** @typedef {{ id: string, topic: string, deliver_at_ms: number, error: string | null } & Content} Scheduled */
/** @typedef {{ time_ms: number | null, group: string | null, what: string }} TraceStep */

/** @typedef {string | number | null | undefined} Value */
/** @typedef {Record<string, Value | Value[]>} Query */

/** An answer that takes longer counts as none. What changes something gets the broker's own word, which comes within 35 s. */
const PATIENCE_MS = 15_000;
const CHANGE_PATIENCE_MS = 40_000;

/** Where the broker's interface is, also behind a proxy that puts a path in front. */
export const BASE = new URL("api/v1", document.baseURI).href;

/** What the broker says when it refuses or fails, or what the browser says when nobody answers. */
export class Problem extends Error {
  /** @param {{ status?: number, title?: string, detail?: string, code?: string, reason?: string, hint?: string, pointer?: string }} said */
  constructor(said) {
    super(said.detail || said.title || "the request failed");
    this.status = said.status ?? 0;
    this.code = said.code ?? "";
    this.reason = said.reason ?? "";
    this.hint = said.hint ?? "";
    /** The field of the request that is wrong, as a JSON pointer. */
    this.pointer = said.pointer ?? "";
  }
}

/**
 * The address of a resource; each part is escaped.
 * @param {string[]} parts
 * @param {Query} [query] what is empty is left out, and of a list each has its place
 */
export function address(parts, query = {}) {
  const all = Object.entries(query).flatMap(([name, value]) => [value].flat().map((one) => [name, one]));
  const asked = all.filter(([, value]) => value !== null && value !== undefined && value !== "");
  const search = new URLSearchParams(asked.map(([name, value]) => [String(name), String(value)]));
  const path = [BASE, ...parts.map(encodeURIComponent)].join("/");
  return asked.length > 0 ? `${path}?${search}` : path;
}

/**
 * One call; fails with a {@link Problem}.
 * @param {string} method
 * @param {string} url
 * @param {{ body?: unknown, signal?: AbortSignal, headers?: Record<string, string> }} [options]
 * @returns {Promise<any>}
 */
export async function call(method, url, { body, signal, headers = {} } = {}) {
  const patience = method === "GET" ? PATIENCE_MS : CHANGE_PATIENCE_MS;
  const late = AbortSignal.timeout(patience);
  /** @type {RequestInit} */
  const request = { method, signal: signal ? AbortSignal.any([signal, late]) : late, cache: "no-store" };
  request.headers = body === undefined ? headers : { "content-type": "application/json", ...headers };
  if (body !== undefined) request.body = JSON.stringify(body);
  let answer;
  let said;
  try {
    answer = await fetch(url, request);
    said = await answer.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Problem(
      late.aborted
        ? {
            detail: `${location.host} did not answer within ${patience / 1000} s`,
            hint: "the broker may be busy or cut off from the others",
          }
        : {
            detail: `nothing answers at ${location.host}`,
            hint: "start the broker again",
          },
    );
  }
  const read = parsed(said);
  if (answer.ok && read !== undefined) return read;
  const problem =
    typeof read === "object" && read !== null
      ? read
      : { detail: `${location.host} answered ${answer.status} ${answer.statusText}` };
  // Somebody has to log in, or to do it again. A wrong password is the form's own affair.
  if (answer.status === 401 && problem.code !== "ALT-1102") document.dispatchEvent(new Event("login"));
  throw new Problem({ ...problem, status: answer.status });
}

/**
 * @param {string[]} parts
 * @param {Query} [query]
 * @param {AbortSignal} [signal]
 */
export function get(parts, query, signal) {
  return call("GET", address(parts, query), signal ? { signal } : {});
}

/** @param {string} text */
function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
