//! REST operations for queue workers: receive leased records, and settle them.

use std::num::NonZeroU32;
use std::time::Duration;

use api::{LeasedRecord, ReceiveRequest, RequestedSettlement, SettleRequest, Settlement};
use futures::FutureExt as _;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use wire::place::time_text;
use wire::worker_status::WorkerStatus;

use super::consume::read_session::WAIT_MAX;
use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::framework::time_format::HumanDuration;
use super::framework::{argument_lookup, json_body_parser};
use super::record_json::RecordDocument;
use super::schema_conversion::{DECODE, RecordDecoder};
use crate::problem_json::{BodyErrorLocation, HttpProblem, ProblemDocument};
use crate::response_struct_macro::document;

/// Maximum number of leases per outcome in one request.
const LEASES_MAX: usize = 10_000;
/// A failure reason is truncated to this many characters, because it is copied for each failed record.
const MAX_REASON_CHARS: usize = 1_000;

const WORKER: ParameterSpec = ParameterSpec::text(
    "Altair-Worker",
    "The status of a worker that can run a crash suspect alone, such as `id=web-3, state=working, oldest_job_ms=0`",
);

operations! {
    "POST /api/v1/queues/{queue}/receive" "Receive records from a queue, each with a lease (visibility timeout)"
        => with_json_body(receive), parameters(&[DECODE]), headers(&[WORKER]), long_timeout();
    "POST /api/v1/queues/{queue}/settle" "Acknowledge, release, fail or reject received records, or extend their leases"
        => with_json_body(settle), responds_with(StatusCode::MULTI_STATUS, BodySchema::json::<SettleResult>()), long_timeout();
}

/// A request to receive records.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Receive")]
#[serde(deny_unknown_fields)]
struct ReceiveBody {
    /// Maximum number of records (default: 1).
    #[schemars(range(max = 10_000))]
    max: Option<NonZeroU32>,
    /// How long to wait for a record, for example `5s` (at most 20 seconds).
    wait: Option<HumanDuration>,
    /// The lease duration (visibility timeout), for example `1m`. Defaults to the queue's setting.
    lease: Option<HumanDuration>,
    /// Set to `true` if the worker processes records with the same key one at a time, in response order. A
    /// `keyed-queue` then returns several records per key instead of one.
    #[serde(default)]
    in_order: bool,
}

/// The records received from a queue.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Received")]
struct ReceivedRecords {
    /// The records. Empty if none became available in time.
    messages: Vec<LeasedRecordDocument>,
    /// For how many milliseconds the worker must receive no other records, so that a crash suspect runs alone. Only a
    /// request with the header `Altair-Worker` can get this field. It is 0 for ordinary records.
    #[serde(skip_serializing_if = "Option::is_none")]
    isolate_ms: Option<u32>,
}

document! {
    /// A record that is leased to a worker.
    #[schemars(rename = "LeasedMessage")]
    struct LeasedRecordDocument from leased: LeasedRecord {
        #[serde(flatten)]
        message: RecordDocument = (leased.topic.as_str(), leased.partition.0, &*leased.record).into(),
        /// True if the record has failed before, and becomes a dead letter if it fails again. Without the
        /// header `Altair-Worker`, such a record is delivered alone, and a crash of the worker counts as its failure.
        last_attempt: bool = wire::lease::is_last_attempt(&leased.lease),
        /// The lease token, which the worker sends back to acknowledge, release, fail or reject the record.
        /// Records from the same response and partition that have the same outcome can be sent as a range:
        /// `orders/3@4711-4790:1f000000025e6c1a2b`.
        lease: String = leased.lease,
        /// The delivery attempt, starting at 1.
        attempt: u32 = leased.attempt,
        /// When the lease expires and the record is redelivered to another worker.
        lease_until: String = time_text(leased.lease_until_ms),
        /// When the lease expires, as Unix time in milliseconds.
        lease_until_ms: i64 = leased.lease_until_ms,
    }
}

/// The leases of processed records, grouped by outcome.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(rename = "Settle")]
#[serde(deny_unknown_fields, default)]
struct SettleBody {
    /// Leases to acknowledge. These records are not delivered again.
    #[serde(deserialize_with = "leases", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    done: Option<Vec<String>>,
    /// Leases to release, so that another worker can receive the records.
    #[serde(deserialize_with = "leases", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    release: Option<Vec<String>>,
    /// Delay before the records in `release` are redelivered (default: none).
    after: Option<HumanDuration>,
    /// Leases whose processing failed (nack). The records are redelivered after the queue's retry backoff,
    /// unless they have reached the maximum number of attempts.
    #[serde(deserialize_with = "leases", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    failed: Option<Vec<String>>,
    /// Leases whose records can never be processed. They are dead-lettered immediately. Refused if the queue
    /// has no dead-letter topic.
    #[serde(deserialize_with = "leases", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    rejected: Option<Vec<String>>,
    /// The error description for the records in `failed` and `rejected`.
    reason: Option<String>,
    /// Leases to extend.
    #[serde(deserialize_with = "leases", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    extend: Option<Vec<String>>,
    /// The new lease duration for the records in `extend`, measured from now.
    by: Option<HumanDuration>,
}

/// The result of acknowledging, releasing, failing, rejecting or extending leases.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Settled")]
struct SettleResult {
    /// Number of leases that the broker accepted.
    settled: usize,
    /// The leases that the broker did not accept, each with its error.
    refused: Vec<RejectedLease>,
}

/// A lease that the broker did not accept.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RefusedLease")]
struct RejectedLease {
    /// The lease, as sent by the client.
    lease: String,
    /// Why the broker did not accept the lease.
    error: ProblemDocument,
}

fn leases<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    json_body_parser::bounded_list(deserializer, LEASES_MAX, "leases").map(Some)
}

impl SettleBody {
    fn into_settlements(self) -> Result<Vec<Settlement>, HttpProblem> {
        let Self { done, release, after, failed, rejected, reason, extend, by } = self;
        let invalid = |field: &str, message: &str, hint: &str| {
            Err(HttpProblem::invalid(message, hint)
                .with_location(BodyErrorLocation { pointer: Some(field.to_owned()), position: None }))
        };
        if after.is_some() && release.is_none() {
            return invalid(
                "/after",
                "the field `after` is valid only together with the field `release`",
                "list the leases in `release`, or remove `after`",
            );
        }
        if reason.is_some() && failed.is_none() && rejected.is_none() {
            return invalid(
                "/reason",
                "the field `reason` is valid only together with the field `failed` or `rejected`",
                "list the leases in `failed` or `rejected`, or remove `reason`",
            );
        }
        if by.is_none() && extend.as_ref().is_some_and(|leases| !leases.is_empty()) {
            return invalid(
                "/by",
                "the field `extend` requires a duration in the field `by`",
                r#"add a duration such as "by": "1m""#,
            );
        }
        let (after, by) = (after.unwrap_or_default().0, by.unwrap_or_default().0);
        let reason: String = reason.unwrap_or_default().chars().take(MAX_REASON_CHARS).collect();
        let outcomes = [
            (done, RequestedSettlement::Done),
            (release, RequestedSettlement::Release(after)),
            (failed, RequestedSettlement::Failed(reason.clone())),
            (rejected, RequestedSettlement::Rejected(reason)),
            (extend, RequestedSettlement::Extend(by)),
        ];
        if outcomes.iter().all(|(leases, _)| leases.is_none()) {
            return Err(HttpProblem::invalid(
                "the request contains no leases",
                r#"list at least one lease, such as "done": ["orders/3@4711:1f000000025e6c1a2b"]"#,
            ));
        }
        let to_settlements = |(leases, outcome): (Option<Vec<String>>, RequestedSettlement)| {
            let leases = leases.into_iter().flatten();
            leases.map(move |lease| Settlement { lease, outcome: outcome.clone() })
        };
        Ok(outcomes.into_iter().flat_map(to_settlements).collect())
    }
}

/// Receives records. A worker that disconnects while it waits gets none. A worker that had already closed its
/// write side may still be reading, so it gets the available records without waiting.
async fn receive(req: RestRequest, body: ReceiveBody) -> Result<JsonResponse<ReceivedRecords>, HttpProblem> {
    let stream = &req.http_request.connection.stream;
    let is_half_closed = stream.wait_for_eof().now_or_never().is_some();
    let wait = body.wait.filter(|_| !is_half_closed).map_or(Duration::ZERO, |wait| wait.0.min(WAIT_MAX));
    let request = ReceiveRequest {
        queue: req.path_param("queue"),
        max_records: body.max.map_or(1, |max| usize::try_from(max.get()).unwrap_or(usize::MAX)),
        max_bytes: 0,
        lease: body.lease.map(|lease| lease.0),
        wait,
        in_order: body.in_order,
    };
    let worker = req.http_request.head.headers.get(WORKER.name);
    let worker = worker.map(|text| text.to_str().unwrap_or_default().parse::<WorkerStatus>()).transpose()?;
    let api::ReceiveResponse { records, isolate_ms } = tokio::select! {
        biased;
        () = stream.wait_for_eof(), if !is_half_closed => api::ReceiveResponse::default(),
        response = req.api.queues.receive(&req.context, request, worker) => response?,
    };
    let parts = records
        .iter()
        .map(|leased| (&leased.record.key, &leased.record.value, &leased.record.headers[..]))
        .collect();
    let decoded = RecordDecoder::from_request(&req).decode(parts).await;
    let mut messages: Vec<_> = records.into_iter().map(LeasedRecordDocument::from).collect();
    messages.iter_mut().zip(decoded).for_each(|(leased, decoded)| leased.message.content.decoded = decoded);
    Ok(ReceivedRecords { messages, isolate_ms }.into())
}

async fn settle(req: RestRequest, body: SettleBody) -> Result<JsonResponse<SettleResult>, HttpProblem> {
    let settlements = body.into_settlements()?;
    let leases: Vec<String> = settlements.iter().map(|settlement| settlement.lease.clone()).collect();
    let request = SettleRequest { queue: req.path_param("queue"), settlements };
    let results = req.api.queues.settle(&req.context, request).await?;
    if results.len() != leases.len() {
        return Err(argument_lookup::missing_result().into());
    }
    if let [Err(error)] = &results[..] {
        return Err(error.clone().into());
    }
    let settled = results.iter().filter(|result| result.is_ok()).count();
    let refused: Vec<RejectedLease> = leases
        .into_iter()
        .zip(results)
        .filter_map(|(lease, result)| Some((lease, result.err()?)))
        .map(|(lease, error)| RejectedLease { lease, error: error.into() })
        .collect();
    let status = if refused.is_empty() { StatusCode::OK } else { StatusCode::MULTI_STATUS };
    Ok(JsonResponse { status, header: None, body: SettleResult { settled, refused } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lease_gets_the_outcome_of_its_list() {
        let settlements = |json: &str| {
            json_body_parser::parse::<SettleBody>(json.as_bytes()).and_then(SettleBody::into_settlements)
        };
        let parsed =
            settlements(r#"{"done":["a"],"release":["b"],"after":"10s","failed":["c"],"reason":"no"}"#)
                .unwrap();
        let expected = [
            ("a", RequestedSettlement::Done),
            ("b", RequestedSettlement::Release(Duration::from_secs(10))),
            ("c", RequestedSettlement::Failed("no".into())),
        ];
        let expected = expected.map(|(lease, outcome)| Settlement { lease: lease.into(), outcome });
        assert_eq!(parsed, expected);
        let empty =
            settlements(r#"{"done":["a"],"failed":[],"release":[],"extend":[],"reason":"no","after":"1s"}"#);
        assert_eq!(empty.unwrap().len(), 1, "empty lists are allowed");
        assert_eq!(settlements(r#"{"done":[],"rejected":[],"reason":"no"}"#).unwrap(), []);
        let many = serde_json::json!({ "done": vec!["x"; LEASES_MAX + 1] }).to_string();
        for (json, expected_text) in [
            ("{}", "no leases"),
            (r#"{"done":["a"],"after":"1s"}"#, "/after"),
            (r#"{"done":["a"],"reason":"no"}"#, "/reason"),
            (r#"{"extend":["a"]}"#, "/by"),
            (many.as_str(), "at most 10000 leases"),
        ] {
            let problem = serde_json::to_string(&settlements(json).unwrap_err().to_document()).unwrap();
            assert!(problem.contains(expected_text), "{expected_text}: {problem}");
        }
    }
}
