//! REST operations that start, describe and cancel scrubs.

use api::{BrokerScrubStatus, ScrubReport};
use engine::partition::{OffsetSpan, ScrubFinding, ScrubOptions};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::response_struct_macro::document;

const STATUS_PARAMETERS: &[ParameterSpec] = &[ParameterSpec::text("topic", "Report only this topic")];

operations! {
    "GET /api/v1/scrubs" "Get the current damage, the recent repairs, and when each topic was last verified"
        => new(status), parameters(STATUS_PARAMETERS);
    "POST /api/v1/scrubs" "Start a scrub, which verifies and repairs the stored data"
        => with_json_body(start), succeeds_with(StatusCode::CREATED);
    "GET /api/v1/scrubs/{id}" "Get the progress and the findings of a scrub" => new(describe);
    "POST /api/v1/scrubs/{id}/cancel" "Stop a scrub" => new(cancel);
}

/// The scrub to start.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewScrub")]
struct StartScrubBody {
    /// Verify only this topic, and none of the brokers' other files.
    topic: Option<String>,
    /// Verify only this partition of the topic.
    partition: Option<u32>,
    /// Also download and verify the segments in remote storage.
    #[serde(default)]
    remote: bool,
    /// Give up those of these offsets that have no intact copy. Requires `partition`.
    skip_lost: Option<OffsetSpanDocument>,
    /// Apply `skip_lost` although a replica or remote storage does not respond and may have a copy.
    #[serde(default)]
    force: bool,
    /// Where replicas differ, keep the records of this broker and quarantine the others. Requires `partition`.
    trusted_broker: Option<u32>,
}

/// A range of offsets that includes both ends.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OffsetSpan")]
struct OffsetSpanDocument {
    /// The first offset.
    first: u64,
    /// The last offset.
    last: u64,
}

document! {
    /// The results of a scrub on all brokers.
    #[schemars(rename = "Scrub")]
    struct ScrubDocument from report: ScrubReport {
        /// The ID of the scrub, or null for the background scrub.
        id: Option<u64> = report.id,
        /// True while any broker is still scrubbing.
        running: bool = report.brokers.iter().any(|broker| broker.progress.is_running),
        /// The brokers, ordered by ID. Check the `error` of each.
        brokers: Vec<BrokerScrubDocument> = report.brokers.into_iter().map(Into::into).collect(),
        /// The remaining damage, followed by the repairs.
        findings: Vec<FindingDocument> = report.findings.into_iter().map(Into::into).collect(),
        /// The topics. Empty while a requested scrub is running.
        topics: Vec<TopicVerificationDocument> = report.verified_ms.into_iter().map(Into::into).collect(),
    }
}

document! {
    /// The progress of a scrub on one broker.
    #[schemars(rename = "BrokerScrub")]
    struct BrokerScrubDocument from status: BrokerScrubStatus {
        /// The broker's `node.id`.
        id: u32 = status.broker.0,
        /// False once the scrub has ended on this broker.
        running: bool = status.progress.is_running,
        /// The size of the local segments when the scrub started.
        total_bytes: u64 = status.progress.total_bytes,
        /// The bytes of local segments that have been checked.
        verified_bytes: u64 = status.progress.verified_bytes,
        /// The bytes that were downloaded from remote storage and verified.
        remote_bytes: u64 = status.progress.remote_bytes,
        /// The number of segments that no other replica could be compared with.
        uncompared_segments: u64 = status.progress.uncompared_segments,
        /// Set if the broker did not respond or could not verify everything.
        error: Option<ProblemDocument> = status.error.map(ProblemDocument::from),
    }
}

document! {
    /// One damaged file, segment or remote object.
    #[schemars(rename = "ScrubFinding")]
    struct FindingDocument from finding: ScrubFinding {
        /// The broker that found the damage.
        broker: u32 = finding.broker,
        /// `repaired`, `skipped`, `waiting`, `lost`, `diverged`, `needs_restart` or `needs_new_disk`.
        state: &'static str = state.name(),
        /// True if the state is `repaired` or `skipped`.
        resolved: bool = state.is_resolved(),
        /// The topic, or null if the file belongs to no partition or the caller may not describe the topic.
        topic: Option<String> = has_topic.then_some(finding.topic),
        /// The partition index, or null without a topic.
        partition: Option<u32> = has_topic.then_some(finding.partition),
        /// The affected offsets.
        offsets: Vec<OffsetSpanDocument> =
            finding.offsets.iter().map(|&OffsetSpan { first, last }| OffsetSpanDocument { first, last }).collect(),
        /// The path within the data directory, or null for a remote object.
        file: Option<String> = Some(finding.file).filter(|file| !file.is_empty()),
        /// What is wrong.
        reason: String = finding.reason,
        /// The bytes that the repair took from other replicas or remote storage.
        copied_bytes: u64 = finding.copied_bytes,
        /// What an operator can do, or null if the finding is resolved.
        remedy: Option<&'static str> = (!state.is_resolved()).then(|| state.remedy()),
    } where {
        let (state, has_topic) = (finding.state(), !finding.topic.is_empty());
    }
}

document! {
    /// When a topic was last verified.
    #[schemars(rename = "TopicVerification")]
    struct TopicVerificationDocument from topic: (String, Option<i64>) {
        /// The topic name.
        topic: String = topic.0,
        /// Unix time in milliseconds since which every replica has been verified. Null if one never was, is
        /// damaged, or is on a broker that did not respond.
        verified_ms: Option<i64> = topic.1,
    }
}

async fn status(req: RestRequest) -> Result<JsonResponse<ScrubDocument>, HttpProblem> {
    let topic = req.query.text("topic").map(str::to_owned);
    Ok(ScrubDocument::from(req.api.describe_scrub(&req.context, None, topic).await?).into())
}

async fn start(req: RestRequest, body: StartScrubBody) -> Result<JsonResponse<ScrubDocument>, HttpProblem> {
    let StartScrubBody { topic, partition, remote, skip_lost, force, trusted_broker } = body;
    let skip_lost = skip_lost.map(|OffsetSpanDocument { first, last }| OffsetSpan { first, last });
    let options = ScrubOptions { topic, partition, remote, skip_lost, force, trusted_broker };
    let report = req.api.start_scrub(&req.context, options).await?;
    Ok(JsonResponse::created(format!("/api/v1/scrubs/{}", report.id.unwrap_or_default()), report.into()))
}

async fn describe(req: RestRequest) -> Result<JsonResponse<ScrubDocument>, HttpProblem> {
    Ok(ScrubDocument::from(req.api.describe_scrub(&req.context, Some(scrub_id(&req)), None).await?).into())
}

async fn cancel(req: RestRequest) -> Result<JsonResponse<ScrubDocument>, HttpProblem> {
    Ok(ScrubDocument::from(req.api.cancel_scrub(&req.context, scrub_id(&req)).await?).into())
}

/// An invalid ID becomes one that no scrub has. This leaves the authorization check to the `api` layer.
fn scrub_id(req: &RestRequest) -> u64 {
    req.path_param("id").parse().unwrap_or(u64::MAX)
}
