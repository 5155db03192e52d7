//! REST operations for mirrors, which copy topics from another cluster.

use std::num::NonZeroU32;

use api::{CreateMirrorRequest, MirrorSpec, MirrorStatus, MirrorTopicStatus, SourceSecurity};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

const CREATE_PARAMETERS: &[ParameterSpec] = &[ParameterSpec::flag(
    "dry_run",
    "Only check the request. The warnings describe the topics that a failback would rename",
)];
const DELETE_PARAMETERS: &[ParameterSpec] = &[ParameterSpec::flag(
    "delete_topics",
    "Also delete the mirrored topics. Required if the mirror has not been promoted by a switchover or \
     failover",
)
.non_empty()];
const SWITCHOVER_PARAMETERS: &[ParameterSpec] = &[ParameterSpec::flag(
    "force",
    "Switch over even if a named topic is missing, the mirror has no topics, or the source cluster has \
     pending delayed records, which are not copied",
)
.non_empty()];
const RESYNC_PARAMETERS: &[ParameterSpec] =
    &[ParameterSpec::text("topic", "A topic whose mirroring has stopped (default: all such topics)")
        .repeated()
        .non_empty()];

operations! {
    "GET /api/v1/mirrors" "List mirrors" => new(list);
    "POST /api/v1/mirrors" "Start copying topics from another Altair cluster or from Kafka"
        => with_json_body(create), parameters(CREATE_PARAMETERS), succeeds_with(StatusCode::CREATED),
        responds_with(StatusCode::OK, BodySchema::json::<MirrorDocument>()), long_timeout();
    "GET /api/v1/mirrors/{name}" "Get the state and lag of a mirror" => new(describe);
    "PATCH /api/v1/mirrors/{name}" "Change the addresses, topics or credentials of a mirror"
        => with_json_body(update), long_timeout();
    "DELETE /api/v1/mirrors/{name}" "Delete a mirror" => new(delete), parameters(DELETE_PARAMETERS);
    "POST /api/v1/mirrors/{name}/pause" "Stop copying until the mirror is resumed" => new(pause);
    "POST /api/v1/mirrors/{name}/resume" "Resume a paused mirror" => new(resume);
    "POST /api/v1/mirrors/{name}/switchover" "Switch over: make the source cluster's topics read-only, copy \
        the remaining records and make the copies writable"
        => new(switchover), parameters(SWITCHOVER_PARAMETERS);
    "POST /api/v1/mirrors/{name}/cancel" "Cancel an unfinished switchover" => new(cancel);
    "POST /api/v1/mirrors/{name}/failover" "Fail over: make the mirrored topics writable without contacting \
        the source cluster" => new(failover);
    "POST /api/v1/mirrors/{name}/resync" "Resync topics whose mirroring has stopped: rename the existing \
        copies and copy the topics again"
        => new(resync), parameters(RESYNC_PARAMETERS);
    "POST /api/v1/topics/{topic}/unseal" "Unseal a topic: make it writable after a switchover, or after it \
        was detached from its mirror" => new(unseal);
}

/// A mirror to create.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewMirror")]
struct CreateMirrorBody {
    /// The mirror name: 1 to 64 characters from a–z, A–Z, 0–9, `.`, `_` and `-`.
    name: String,
    /// The source cluster's bootstrap addresses, as `host:port`. For Kafka, start the first one with
    /// `kafka://`.
    from: Vec<String>,
    /// Topic names, or patterns such as `shop.*`.
    topics: Vec<String>,
    /// Also copy the schema registry, and make this cluster's registry read-only.
    schemas: Option<bool>,
    /// Also copy users, API tokens, ACLs and quotas. Requires an Altair source.
    users: Option<bool>,
    /// Number of replicas per partition of the copies. Defaults to the broker's setting.
    #[schemars(range(max = 7))]
    replication_factor: Option<NonZeroU32>,
    /// Fail back: mirror topics that were moved from this cluster to the source cluster. A local topic with
    /// records that the source cluster lacks is renamed and copied again.
    failback: Option<bool>,
    /// The credentials and TLS settings for the source cluster.
    security: Option<SourceSecurityBody>,
}

/// Changes to a mirror. Omitted fields are unchanged.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MirrorChange")]
struct UpdateMirrorBody {
    /// The source cluster's bootstrap addresses.
    from: Option<Vec<String>>,
    /// Topic names or patterns. A mirrored topic that no longer matches is detached: it stays read-only and
    /// is no longer updated.
    topics: Option<Vec<String>>,
    /// Start or stop copying the schema registry.
    schemas: Option<bool>,
    /// Start or stop copying users, API tokens, ACLs and quotas.
    users: Option<bool>,
    /// Consumer groups and queues to stop copying.
    exclude_groups: Option<Vec<String>>,
    /// Excluded consumer groups and queues to copy again.
    include_groups: Option<Vec<String>>,
    /// Remove the stored password, token and client certificate, so that only those in `security` remain.
    clear_credentials: Option<bool>,
    /// The credentials and TLS settings for the source cluster.
    security: Option<SourceSecurityBody>,
}

/// The credentials and TLS settings for connections to the source cluster. Secrets are never returned.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SourceSecurity")]
struct SourceSecurityBody {
    /// The user name with which the mirror authenticates to the source cluster.
    user: Option<String>,
    /// The user's password.
    password: Option<String>,
    /// An API token for an Altair source cluster, instead of a user and a password.
    token: Option<String>,
    /// The SASL mechanism for Kafka: `SCRAM-SHA-256` (the default), `SCRAM-SHA-512` or `PLAIN`.
    mechanism: Option<String>,
    /// Use TLS, and trust the system's certificate authorities unless `ca` is set.
    tls: Option<bool>,
    /// Use TLS, and trust these certificate authorities (PEM).
    ca: Option<String>,
    /// Use TLS, and authenticate with this client certificate, followed by its intermediate CAs (PEM).
    cert: Option<String>,
    /// The unencrypted private key of `cert` (PEM).
    key: Option<String>,
}

fn source_security(body: Option<SourceSecurityBody>) -> SourceSecurity {
    let SourceSecurityBody { user, password, token, mechanism, tls, ca, cert, key } =
        body.unwrap_or_default();
    let [user, password, token, mechanism] =
        [user, password, token, mechanism].map(Option::unwrap_or_default);
    SourceSecurity { user, password, token, mechanism, tls, ca, cert, key }
}

/// The list of mirrors.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Mirrors")]
struct MirrorListDocument {
    /// All mirrors, sorted by name.
    mirrors: Vec<MirrorDocument>,
}

document! {
    /// A mirror and the progress of its topics.
    #[schemars(rename = "Mirror")]
    struct MirrorDocument from mirror: MirrorStatus {
        /// The mirror name.
        name: String = mirror.name,
        /// `active`, `paused`, `switching` or `promoted`.
        state: &'static str = mirror.state.name(),
        /// The source cluster's bootstrap addresses.
        from: Vec<String> = mirror.from,
        /// The topic names and patterns that select the topics.
        patterns: Vec<String> = mirror.patterns,
        /// True if the schema registry is copied.
        schemas: bool = mirror.schemas,
        /// True if users, API tokens, ACLs and quotas are copied.
        users: bool = mirror.users,
        /// The consumer groups and queues that are not copied.
        excluded_groups: Vec<String> = mirror.excluded_groups,
        /// The replication factor of the copies, or null for the default.
        replication_factor: Option<u32> = Some(mirror.replication_factor).filter(|factor| *factor > 0),
        /// The ID of the source cluster.
        source_cluster: String = mirror.source_cluster,
        /// The user name with which the mirror authenticates to the source cluster, or null if it uses no
        /// password.
        source_user: Option<String> = mirror.source_user,
        /// True if connections to the source cluster use TLS.
        source_tls: bool = mirror.tls,
        /// When the mirror was created, as Unix time in milliseconds.
        created_ms: i64 = mirror.created_ms,
        /// The total lag of the topics, in offsets.
        lag_records: u64 = mirror.topics.iter().map(|topic| topic.lag_records).fold(0, u64::saturating_add),
        /// True if the lag of a topic is unknown, so `lag_records` is only a lower bound.
        lag_unknown: bool = mirror.topics.iter().any(|topic| topic.lag_unknown),
        /// The highest lag of any topic, in milliseconds.
        lag_ms: u64 = mirror.topics.iter().map(|topic| topic.lag_ms).max().unwrap_or(0),
        /// The total number of records that the source cluster deleted before they were copied.
        lost_records: u64 = mirror.topics.iter().map(|topic| topic.lost_records).fold(0, u64::saturating_add),
        /// The topics, sorted by name.
        topics: Vec<MirroredTopicDocument> = mirror.topics.into_iter().map(MirroredTopicDocument::from).collect(),
        /// Warnings, such as unsupported topic settings or the reason why a switchover is waiting or was
        /// cancelled.
        warnings: Vec<String> = mirror.warnings,
    }
}

document! {
    /// The progress of one topic of a mirror.
    #[schemars(rename = "MirroredTopic")]
    struct MirroredTopicDocument from copy: MirrorTopicStatus {
        /// The topic name.
        topic: String = copy.topic,
        /// Number of partitions.
        partitions: u32 = copy.partitions,
        /// `mirroring`, `unreachable`, `stopped` or `promoted`.
        state: &'static str = copy.state.name(),
        /// Why the topic is unreachable or stopped.
        reason: Option<String> = Some(copy.reason).filter(|reason| !reason.is_empty()),
        /// Number of offsets that remain to be copied.
        lag_records: u64 = copy.lag_records,
        /// True if the source topic's current end offsets are unknown, so `lag_records` is only a lower bound.
        lag_unknown: bool = copy.lag_unknown,
        /// Number of offsets in this cluster's topic of that name, or null if a partition leader did not respond.
        local_records: Option<u64> = copy.local_records,
        /// The lag in milliseconds: how long ago the source cluster was at the offset that the copy has
        /// reached.
        lag_ms: u64 = copy.lag_ms,
        /// Number of offsets that the source cluster deleted before they were copied.
        lost_records: u64 = copy.lost_records,
    }
}

/// The result of deleting a mirror.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DeletedMirror")]
struct DeletedMirrorDocument {
    /// The mirror name.
    name: String,
    /// Always true.
    deleted: bool,
}

/// The result of making a read-only topic writable.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UnsealedTopic")]
struct UnsealedTopicDocument {
    /// The topic name.
    topic: String,
}

type MirrorResponse = Result<JsonResponse<MirrorDocument>, HttpProblem>;

fn respond(mirror: MirrorStatus) -> JsonResponse<MirrorDocument> {
    MirrorDocument::from(mirror).into()
}

async fn list(req: RestRequest) -> Result<JsonResponse<MirrorListDocument>, HttpProblem> {
    let mirrors = req.api.mirrors.list_mirrors(&req.context).await?;
    Ok(MirrorListDocument { mirrors: mirrors.into_iter().map(MirrorDocument::from).collect() }.into())
}

async fn create(req: RestRequest, body: CreateMirrorBody) -> MirrorResponse {
    let spec = MirrorSpec {
        source: source_security(body.security).into_source(&body.from)?,
        topics: body.topics,
        schemas: body.schemas.unwrap_or(false),
        replication_factor: body.replication_factor.map_or(0, NonZeroU32::get),
    };
    let request = CreateMirrorRequest {
        name: body.name,
        spec,
        failback: body.failback.unwrap_or(false),
        users: body.users.unwrap_or(false),
    };
    if req.query.flag("dry_run") {
        return Ok(respond(req.api.mirrors.preview_mirror(&req.context, request).await?));
    }
    let mirror = req.api.mirrors.create_mirror(&req.context, request).await?;
    Ok(JsonResponse::created(format!("/api/v1/mirrors/{}", mirror.name), mirror.into()))
}

async fn describe(req: RestRequest) -> MirrorResponse {
    Ok(respond(req.api.mirrors.mirror_status(&req.context, req.path_param("name")).await?))
}

async fn update(req: RestRequest, body: UpdateMirrorBody) -> MirrorResponse {
    let request =
        source_security(body.security).into_update(req.path_param("name"), body.from, body.topics)?;
    let request = api::UpdateMirrorRequest {
        schemas: body.schemas,
        users: body.users,
        exclude_groups: body.exclude_groups.unwrap_or_default(),
        include_groups: body.include_groups.unwrap_or_default(),
        clear_credentials: body.clear_credentials.unwrap_or(false),
        ..request
    };
    Ok(respond(req.api.mirrors.update_mirror(&req.context, request).await?))
}

async fn delete(req: RestRequest) -> Result<JsonResponse<DeletedMirrorDocument>, HttpProblem> {
    let (name, delete_topics) = (req.path_param("name"), req.query.flag("delete_topics"));
    req.api.mirrors.delete_mirror(&req.context, name.clone(), delete_topics).await?;
    Ok(DeletedMirrorDocument { name, deleted: true }.into())
}

async fn pause(req: RestRequest) -> MirrorResponse {
    Ok(respond(req.api.mirrors.pause_mirror(&req.context, req.path_param("name")).await?))
}

async fn resume(req: RestRequest) -> MirrorResponse {
    Ok(respond(req.api.mirrors.resume_mirror(&req.context, req.path_param("name")).await?))
}

async fn switchover(req: RestRequest) -> MirrorResponse {
    let force = req.query.flag("force");
    Ok(respond(req.api.mirrors.switchover_mirror(&req.context, req.path_param("name"), force).await?))
}

async fn cancel(req: RestRequest) -> MirrorResponse {
    Ok(respond(req.api.mirrors.cancel_switchover(&req.context, req.path_param("name")).await?))
}

async fn failover(req: RestRequest) -> MirrorResponse {
    Ok(respond(req.api.mirrors.failover_mirror(&req.context, req.path_param("name")).await?))
}

async fn resync(req: RestRequest) -> MirrorResponse {
    let topics: Vec<String> = req.query.all("topic").map(str::to_owned).collect();
    Ok(respond(req.api.mirrors.resync_mirror(&req.context, req.path_param("name"), topics).await?))
}

async fn unseal(req: RestRequest) -> Result<JsonResponse<UnsealedTopicDocument>, HttpProblem> {
    let topic = req.path_param("topic");
    req.api.mirrors.release_topics(&req.context, vec![topic.clone()]).await?;
    Ok(UnsealedTopicDocument { topic }.into())
}
