// The client for the REST API of the broker that served the console, and the types of its responses.

import { parseJsonExactly } from "./json-fields.js";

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
 * @property {number | null} [records]
 * @property {number | null} [size_bytes]
 * @property {number | null} [local_start_offset]
 * @property {number | null} [remote_end_offset]
 * @property {number | null} [remote_bytes]
 */
/**
 * @typedef {object} Topic
 * @property {string} name
 * @property {number} partition_count
 * @property {number} replication_factor
 * @property {string} status
 * @property {Record<string, string>} config
 * @property {string[]} overridden configuration keys that are set on the topic instead of using the default
 * @property {Record<string, string>} labels
 * @property {boolean} protected if true, the topic cannot be deleted and its retention cannot be reduced
 * @property {"mirrored" | "sealed" | "detached"} [read_only] why the topic rejects writes, if it does
 * @property {string} [mirror] the mirror that writes the topic
 * @property {Partition[]} partitions
 */
/**
 * @typedef {object} Mirror
 * @property {string} name
 * @property {string} state
 * @property {string[]} from
 * @property {string[]} patterns
 * @property {boolean} schemas
 * @property {boolean} users
 * @property {number} lag_records
 * @property {boolean} lag_unknown
 * @property {string[]} warnings
 * @property {MirroredTopic[]} topics
 */
/**
 * @typedef {object} MirroredTopic
 * @property {string} topic
 * @property {number} partitions
 * @property {string} state
 * @property {string | null} reason
 * @property {number} lag_records
 * @property {boolean} lag_unknown
 * @property {number} lag_ms
 * @property {number} lost_records
 */
/** @typedef {{ name: string, topic_id: string, deleted_ms: number, remaining_ms: number }} DeletedTopic */
/** @typedef {import("./record-form.js").Header} Header */
/**
 * @typedef {object} TopicRecord a record read from a topic, which the REST API calls a message
 * @property {string} topic
 * @property {number} partition
 * @property {number} offset
 * @property {number} timestamp_ms
 * @property {string | null} [key]
 * @property {string} [key_base64]
 * @property {string | null} [value]
 * @property {string} [value_base64]
 * @property {Header[]} headers
 * @property {unknown} [key_json]
 * @property {number} [key_schema_id] set if the broker decoded the key into `key_json`
 * @property {unknown} [value_json]
 * @property {number} [value_schema_id] set if the broker decoded the value into `value_json`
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
 * @property {number | null} lost_records number of records that were deleted before the group consumed them
 */
/**
 * @typedef {object} GroupMember
 * @property {string} member_id
 * @property {string | null} instance_id
 * @property {string} client_id
 * @property {string} host
 * @property {boolean} disconnected true if the member has disconnected and is expected to rejoin
 * @property {number} joined_ms
 * @property {number} partitions number of assigned partitions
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
 * @property {number | null} [lost_records] number of records that were deleted before the group consumed them
 * @property {{ reason: string, time_ms: number | null, moved: number } | null} [last_rebalance]
 * @property {GroupMember[]} [members]
 * @property {GroupPartition[]} [partitions]
 */
/**
 * @typedef {object} Broker
 * @property {number} id
 * @property {string} state
 * @property {string} grpc_address
 * @property {string} http_address
 * @property {string} rack
 * @property {number} leaders number of partitions that the broker leads
 * @property {number} replicas number of replicas on the broker, including leaders
 * @property {string} metadata_role
 * @property {string} version
 * @property {string[]} [leads] partitions that the broker leads, such as `orders/3`
 * @property {string[]} [follows] partitions for which the broker is a follower
 */
/**
 * @typedef {object} Cluster
 * @property {string} cluster_id
 * @property {string} cluster_name
 * @property {string} health overall health: `healthy`, `degraded` or `unhealthy`
 * @property {string[]} reasons why the cluster is not healthy, most severe first
 * @property {number | null} controller_id
 * @property {number} topics
 * @property {number} partitions
 * @property {number} internal_partitions how many of `partitions` belong to internal topics
 * @property {string[]} leaderless
 * @property {string[]} [without_majority]
 * @property {string[]} under_replicated
 * @property {number | null} [stale_ms] age of the metadata in this response, set only if there is no metadata quorum
 * @property {Broker[]} brokers
 */
/**
 * @typedef {object} Throughput
 * @property {number} time_ms
 * @property {number} records_in_per_second
 * @property {number} bytes_in_per_second
 * @property {number} records_out_per_second
 * @property {number} bytes_out_per_second
 */
/** @typedef {{ name: string, records_per_second: number, bytes_per_second: number, size_bytes: number }} TopicStats */
/** @typedef {Throughput & { connections: number, topics: TopicStats[], history: Throughput[] }} Stats */
/**
 * @typedef {object} OffsetChange
 * @property {string} topic
 * @property {number} partition
 * @property {number | null} from
 * @property {number | null} to
 * @property {{ detail: string }} [error] why the reset failed for this partition
 */
/**
 * @typedef {object} QueuePartition
 * @property {string} topic
 * @property {number} partition
 * @property {number | null} committed_offset all records before this offset are settled
 * @property {number | null} high_watermark
 * @property {number | null} lag_records
 * @property {number | null} lag_ms
 * @property {number | null} leased_records
 * @property {number | null} waiting_records number of records that are awaiting a retry
 */
/**
 * @typedef {object} QueueSettings
 * @property {number} lease_ms
 * @property {number} max_attempts
 * @property {number} backoff_initial_ms
 * @property {number} backoff_max_ms
 * @property {number | null} ttl_ms
 * @property {string | null} dead_letter_topic
 * @property {boolean} discard
 * @property {string | null} filter
 * @property {string | null} rate such as `10/s` or `100/m`
 * @property {string | null} log_topic
 */
/**
 * @typedef {object} DeliveryAttempt
 * @property {string} webhook_id
 * @property {number} time_ms
 * @property {number | null} status the HTTP status, or null if there was no response
 * @property {number} took_ms
 * @property {string | null} error
 * @property {string} response_body the start of the response body
 */
/**
 * @typedef {object} Endpoint
 * @property {string} url
 * @property {string[]} headers names of the custom request headers
 * @property {number} batch
 * @property {number} rate
 * @property {number} timeout_ms
 * @property {number} max_in_flight
 * @property {number} connect_timeout_ms
 * @property {number} probe_every_ms 0 disables connection probes
 * @property {boolean} decode
 * @property {number | null} old_secret_until_ms
 * @property {string | null} circuit state of the circuit breaker
 * @property {number | null} open_since_ms when the circuit breaker opened
 * @property {number | null} unreachable_since_ms when connection probes to the idle endpoint started to fail
 * @property {string | null} last_fault kind of the last failure, such as `refused`
 * @property {number} in_flight
 * @property {number} window the current limit on requests in flight
 * @property {number} delivered
 * @property {number} failed
 * @property {number | null} pause_ms remaining time of a delivery pause that the endpoint requested
 * @property {DeliveryAttempt[]} attempts
 */
/**
 * @typedef {object} Queue a queue, or a subscription if it has an `endpoint`
 * @property {string} name
 * @property {string} mode
 * @property {string[]} topics
 * @property {boolean} paused
 * @property {string | null} paused_reason
 * @property {string | null} set_by
 * @property {number | null} lag_records the backlog: the number of records that are not settled yet
 * @property {number | null} lag_ms
 * @property {number | null} leased_records
 * @property {number | null} waiting_records number of records that are awaiting a retry
 * @property {number | null} suspect_records number of records that may have crashed a worker
 * @property {number | null} memory_limited_records number of records that the memory limit keeps from being tried
 * @property {number} dead_letters
 * @property {QueueSettings} settings
 * @property {Endpoint | null} endpoint
 * @property {QueuePartition[]} partitions
 * @property {{ member_id: string, client_id: string, host: string, topics: string[] }[]} members Kafka share consumers
 * @property {string[]} [secrets] signing secrets, returned only by the request that created or rotated them
 */
/** @typedef {Omit<TopicRecord, "topic" | "partition" | "offset" | "timestamp_ms">} RecordContent */
/**
 * @typedef {object} DeadLetterMetadata
 * @property {string} id position in the dead-letter topic, such as `orders.dlq/0@12`
 * @property {string} reason
 * @property {number} attempts
 * @property {string} error
 * @property {string} origin position of the original record, such as `orders/3@4711`
 * @property {string} queue
 * @property {number} time_ms
 */
/** @typedef {DeadLetterMetadata & RecordContent} DeadLetter */
/** @typedef {{ topic: string, dead_letters: number, queues: string[] }} DeadLetterTopic */
/**
 * @typedef {{ id: string, topic: string, deliver_at_ms: number, error: string | null } & RecordContent} DelayedRecord
 */
/** @typedef {{ time_ms: number | null, group: string | null, description: string }} TraceStep */

/** @typedef {string | number | null | undefined} QueryValue */
/** @typedef {Record<string, QueryValue | QueryValue[]>} Query */

const READ_TIMEOUT_MS = 15_000;
/** Longer than the broker's own timeout of 35 s, so that the broker gets to report the outcome of a change. */
const WRITE_TIMEOUT_MS = 40_000;

/** Relative to the page URL, so that the console also works behind a proxy that adds a path prefix. */
export const API_BASE_URL = new URL("api/v1", document.baseURI).href;

/** An error response from the broker, or a network failure, in which case `status` is 0. */
export class ApiError extends Error {
  /**
   * @param {{
   *   status?: number,
   *   title?: string,
   *   detail?: string,
   *   message?: string,
   *   code?: string,
   *   reason?: string,
   *   hint?: string,
   *   pointer?: string,
   * }} problem the "problem details" body of the response, or an error of the schema registry
   */
  constructor(problem) {
    super(problem.detail || problem.message || problem.title || "the request failed");
    this.status = problem.status ?? 0;
    this.code = problem.code ?? "";
    this.reason = problem.reason ?? "";
    this.hint = problem.hint ?? "";
    /** JSON pointer to the invalid field of the request. */
    this.pointer = problem.pointer ?? "";
  }
}

/**
 * Builds the URL of an API resource, escaping each path segment.
 * @param {string[]} segments
 * @param {Query} [query] empty values are omitted, and an array becomes a repeated parameter
 */
export function apiUrl(segments, query) {
  return resourceUrl(API_BASE_URL, segments, query);
}

/**
 * Like {@link apiUrl}, below any base URL.
 * @param {string} baseUrl
 * @param {string[]} segments
 * @param {Query} [query]
 */
export function resourceUrl(baseUrl, segments, query = {}) {
  const pairs = Object.entries(query).flatMap(([name, value]) => [value].flat().map((item) => [name, item]));
  const nonEmpty = pairs.filter(([, value]) => value !== null && value !== undefined && value !== "");
  const search = new URLSearchParams(nonEmpty.map(([name, value]) => [String(name), String(value)]));
  const path = [baseUrl, ...segments.map(encodeURIComponent)].join("/");
  return nonEmpty.length > 0 ? `${path}?${search}` : path;
}

/**
 * Sends a request and returns the parsed JSON response. Rejects with an {@link ApiError}.
 * @param {string} method
 * @param {string} url
 * @param {{ body?: unknown, signal?: AbortSignal, headers?: Record<string, string>,
 *   onWarning?: (text: string) => void }} [options]
 * @returns {Promise<any>}
 */
export async function apiRequest(method, url, { body, signal, headers = {}, onWarning } = {}) {
  const timeoutMs = method === "GET" ? READ_TIMEOUT_MS : WRITE_TIMEOUT_MS;
  const timeout = AbortSignal.timeout(timeoutMs);
  /** @type {RequestInit} */
  const request = { method, signal: signal ? AbortSignal.any([signal, timeout]) : timeout, cache: "no-store" };
  request.headers = body === undefined ? headers : { "content-type": "application/json", ...headers };
  if (body !== undefined) request.body = JSON.stringify(body);
  let response;
  let text;
  try {
    response = await fetch(url, request);
    text = await response.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new ApiError(
      timeout.aborted
        ? {
            detail: `${location.host} did not respond within ${timeoutMs / 1000} s`,
            hint: "check whether the broker is overloaded or cannot reach the other brokers",
          }
        : { detail: `cannot connect to ${location.host}`, hint: "check that the broker is running" },
    );
  }
  const warning = onWarning && response.headers.get("altair-warning");
  if (warning) onWarning?.(warning);
  const json = tryParseJson(text);
  if (response.ok && json !== undefined) return json;
  const problem =
    typeof json === "object" && json !== null
      ? json
      : { detail: `${location.host} returned ${response.status} ${response.statusText}` };
  // The session is missing or has expired, so open the login dialog. The exception is ALT-1102 (wrong credentials),
  // which the login dialog displays itself.
  if (response.status === 401 && problem.code !== "ALT-1102") document.dispatchEvent(new Event("login"));
  throw new ApiError({ ...problem, status: response.status });
}

/**
 * @param {string[]} segments
 * @param {Query} [query]
 * @param {AbortSignal} [signal]
 */
export function apiGet(segments, query, signal) {
  return apiRequest("GET", apiUrl(segments, query), signal ? { signal } : {});
}

/**
 * Parses a response. Decoded records may contain 64-bit integers, which need the slower exact parser.
 * @param {string} text
 */
export function tryParseJson(text) {
  try {
    return text.includes('_schema_id"') ? parseJsonExactly(text, "timestamp_ms") : JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Returns a rejection handler that turns a response with one of these statuses into `undefined`.
 * @param {number[]} statuses
 */
export function ignoreStatus(...statuses) {
  return (/** @type {unknown} */ error) => {
    if (!(error instanceof ApiError && statuses.includes(error.status))) throw error;
    return undefined;
  };
}
