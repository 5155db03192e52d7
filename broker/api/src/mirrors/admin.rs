//! The requests that create, describe, change and delete mirrors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::command_error::MetadataCommandError;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::metadata::mirror::{
    ClientCertificate, Mirror, MirrorChange, MirrorCommand, MirrorId, MirrorSpec, MirrorState,
    MirrorTopicState, SourceCredentials, SourceKind,
};
use engine::metadata::placement::eligible_brokers::max_replication_factor;
use engine::security::CLUSTER_RESOURCE;
use futures::TryFutureExt as _;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;

use super::MirrorLayer;
use super::failback::FailbackTopic;
use super::runner_interface::{SourceCheck, SourceTopicSummary};
use super::status::{MirrorStatus, MirrorTopicHealth};
use super::validate::{check_name, normalize_spec, truncate_name};
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::{Operation, RequestContext, invalid};

/// How long a request waits for the controller to create the copies, and for their partitions to elect leaders.
const COPY_CREATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a waiting request checks whether every new copy has had a response from the source.
const FIRST_FETCH_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time that is reserved before a request's deadline for collecting the status and responding.
const RESPONSE_MARGIN: Duration = Duration::from_millis(1_500);
/// Timeout for the metadata refresh of a status request, which must work without a quorum.
const STATUS_REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
const EXCLUDED_GROUPS_MAX: usize = 1_000;

/// A request to create a mirror.
#[derive(Debug, Clone, Default)]
pub struct CreateMirrorRequest {
    /// The name.
    pub name: String,
    /// The settings.
    pub spec: MirrorSpec,
    /// If true, the mirror takes over existing topics of the same names instead of failing.
    pub failback: bool,
    /// True to copy users, API keys, ACLs and quotas.
    pub users: bool,
}

/// A request to change a mirror. `None` leaves a setting unchanged.
#[derive(Debug, Clone, Default)]
pub struct UpdateMirrorRequest {
    /// The name.
    pub name: String,
    /// Replaces the topic names and patterns. Copies that no longer match are detached.
    pub topics: Option<Vec<String>>,
    /// The addresses of the source, as `host:port`.
    pub addresses: Option<Vec<String>>,
    /// The password or token.
    pub credentials: Option<SourceCredentials>,
    /// The client certificate.
    pub certificate: Option<ClientCertificate>,
    /// Removes the stored password, token and client certificate, so that only those in this request remain.
    pub clear_credentials: bool,
    /// Whether connections use TLS.
    pub tls: Option<bool>,
    /// The CA certificates. The empty string removes them.
    pub ca_pem: Option<String>,
    /// Whether the schema registry is copied.
    pub schemas: Option<bool>,
    /// Whether users, API keys, ACLs and quotas are copied.
    pub users: Option<bool>,
    /// Consumer groups and queues to stop copying.
    pub exclude_groups: Vec<String>,
    /// Excluded consumer groups and queues to copy again.
    pub include_groups: Vec<String>,
}

/// The time until which a request may wait and still respond before its `deadline`.
pub(super) fn wait_deadline(deadline: Instant) -> Instant {
    deadline - RESPONSE_MARGIN.min(deadline.saturating_duration_since(Instant::now()) / 4)
}

impl MirrorLayer {
    /// Creates a mirror after checking its source, and waits briefly for its topics.
    ///
    /// # Errors
    /// `MirrorSource`; `TopicExists` if a matching topic exists in this cluster; `MirrorConflict` if the name is taken
    /// or a failback has the wrong direction; `InvalidRequest`; or any error of a metadata change.
    pub fn create_mirror(
        &self,
        context: &RequestContext,
        request: CreateMirrorRequest,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::CreateMirror, &[CLUSTER_RESOURCE]);
        self.create_or_preview(admitted, request, false, context.deadline)
    }

    /// Runs the checks of [`MirrorLayer::create_mirror`] and changes nothing. The status has one warning for each
    /// topic that a failback would rename.
    ///
    /// # Errors
    /// As [`MirrorLayer::create_mirror`].
    pub fn preview_mirror(
        &self,
        context: &RequestContext,
        request: CreateMirrorRequest,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::PreviewMirror, &[CLUSTER_RESOURCE]);
        self.create_or_preview(admitted, request, true, context.deadline)
    }

    fn create_or_preview(
        &self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        request: CreateMirrorRequest,
        is_preview: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        self.run_change(self.audited(admitted, &request.name), async move {
            let CreateMirrorRequest { name, mut spec, failback, users } = request;
            check_name(&name)?;
            normalize_spec(&mut spec)?;
            if failback && spec.source.kind == SourceKind::Kafka {
                return Err(invalid(
                    "failback (mirroring topics back to their original cluster) requires an Altair cluster \
                     as the source",
                    "create the mirror without failback",
                ));
            }
            self.require_support(deadline).await?;
            self.check_certificate(spec.source.credentials.certificate(), deadline).await?;
            self.access.deps().metadata.refresh(deadline).await?;
            let (image, rf) = (self.image(), spec.replication_factor);
            if image.mirrors.get(&name).is_some() {
                let message = format!("mirror {name:?} already exists");
                return Err(ApiError::new(ErrorCode::MirrorConflict, message).hint("choose another name"));
            }
            if users {
                self.check_user_copy(&spec, deadline).await?;
            }
            let SourceCheck { cluster_id, topics, origins } =
                self.check_source(&spec, None, users, deadline).await?;
            if rf > 0 && max_replication_factor(&image, rf) < rf {
                let topic = spec.topics.first().map_or("", String::as_str);
                return Err(MetadataCommandError::not_enough_brokers(topic, rf, &image).into());
            }
            let id = MirrorId(self.access.deps().env.random.uuid());
            let mirror = Box::new(Mirror::new(id, name, spec, cluster_id, self.access.now_ms()));
            let failback = existing_topics(&self.image(), &mirror, &topics, failback)?;
            let pair = |(name, source): (String, SourceTopicSummary)| {
                Some(FailbackTopic { local: self.image().topic(&name)?.id, name, source })
            };
            let replaced: Vec<FailbackTopic> = origins.into_iter().filter_map(pair).collect();
            let warnings = self.check_failback(&replaced, deadline).await?;
            if is_preview {
                return Ok(MirrorStatus { warnings, users, ..self.describe(&mirror, deadline).await });
            }
            let command = match users {
                true => MirrorCommand::CreateWithUsers(mirror, failback),
                false => MirrorCommand::Create { mirror, failback },
            };
            self.propose(command, deadline).await?;
            let mut status = self.wait_for_copies(id, &topics, deadline).await?;
            // Producers may have written more records before the seal.
            status.warnings.extend(self.check_failback(&replaced, deadline).await.unwrap_or(warnings));
            Ok(status)
        })
    }

    /// Returns the status of all mirrors, ordered by name.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_mirrors(
        &self,
        context: &RequestContext,
    ) -> BoxFuture<'_, Result<Vec<MirrorStatus>, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::ListMirrors, &[CLUSTER_RESOURCE]),
            async move {
                self.try_refresh(deadline).await;
                let image = self.image();
                let mut statuses = Vec::new();
                for mirror in image.mirrors.all() {
                    statuses.push(self.describe(mirror, deadline));
                }
                Ok(join_all(statuses).await)
            },
        )
    }

    /// Returns the status of a mirror.
    ///
    /// # Errors
    /// `UnknownMirror`.
    pub fn mirror_status(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::MirrorStatus, &[CLUSTER_RESOURCE]),
            async move {
                self.try_refresh(deadline).await;
                let mirror = self.find_local(&name).map_err(|error| self.access.not_ready_if_stale(error))?;
                Ok(self.describe(&mirror, deadline).await)
            },
        )
    }

    /// Changes the topics, addresses or credentials of a mirror, after checking the source with them.
    ///
    /// # Errors
    /// `UnknownMirror`; `MirrorConflict` during a switchover and after promotion; otherwise as
    /// [`MirrorLayer::create_mirror`].
    pub fn update_mirror(
        &self,
        context: &RequestContext,
        request: UpdateMirrorRequest,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::UpdateMirror, &[CLUSTER_RESOURCE]);
        let deadline = context.deadline;
        self.run_change(self.audited(admitted, &request.name), async move {
            let mirror = self.find(&request.name, deadline).await?;
            let excluded = updated_exclusions(&mirror, &request)?;
            if excluded != mirror.excluded_groups {
                let message = "a mirror cannot exclude groups until the cluster upgrade is finalized";
                self.access
                    .require_feature_level(feature_level::MIRROR_EXCLUSIONS, message, deadline)
                    .await?;
            }
            self.check_certificate(request.certificate.as_ref(), deadline).await?;
            let users = request.users.filter(|users| *users != mirror.copies_users);
            let reuses_credentials = request.credentials.is_none()
                && !request.clear_credentials
                && *mirror.spec.source.credentials.login() != SourceCredentials::None;
            let mut spec = updated_spec(&mirror.spec, request);
            if let Some(other) =
                self.image().mirrors.schema_owner().filter(|other| spec.schemas && other.id != mirror.id)
            {
                let message = format!("mirror {:?} already copies a schema registry", other.name);
                return Err(ApiError::new(ErrorCode::MirrorConflict, message));
            }
            normalize_spec(&mut spec)?;
            if users == Some(true) {
                self.check_user_copy(&spec, deadline).await?;
            }
            let mut added = Vec::new();
            // In the other states, the state machine rejects the change with a better error than the source would.
            if matches!(mirror.state, MirrorState::Active | MirrorState::Paused) {
                if reuses_credentials {
                    self.verify_new_addresses(&mirror, spec.clone(), deadline).await?;
                }
                added = self.check_source(&spec, Some(&mirror), users == Some(true), deadline).await?.topics;
                added.retain(|name| !mirror.spec.covers(name));
                existing_topics(&self.image(), &mirror, &added, false)?;
            }
            self.apply(mirror.id, MirrorChange::Update(Box::new(spec)), deadline).await?;
            if excluded != mirror.excluded_groups {
                self.apply(mirror.id, MirrorChange::ExcludeGroups(excluded), deadline).await?;
            }
            if let Some(users) = users {
                self.apply(mirror.id, MirrorChange::CopyUsers(users), deadline).await?;
            }
            self.wait_for_copies(mirror.id, &added, deadline).await
        })
    }

    /// Stops copying until the mirror is resumed.
    ///
    /// # Errors
    /// `UnknownMirror`; `MirrorConflict` during a switchover and after promotion.
    pub fn pause_mirror(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::PauseMirror, &[CLUSTER_RESOURCE]);
        self.run_change(self.audited(admitted, &name), self.set_paused(name, true, context.deadline))
    }

    /// Resumes a paused mirror.
    ///
    /// # Errors
    /// As [`MirrorLayer::pause_mirror`].
    pub fn resume_mirror(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::ResumeMirror, &[CLUSTER_RESOURCE]);
        self.run_change(self.audited(admitted, &name), self.set_paused(name, false, context.deadline))
    }

    async fn set_paused(
        &self,
        name: String,
        paused: bool,
        deadline: Instant,
    ) -> Result<MirrorStatus, ApiError> {
        let id = self.find(&name, deadline).await?.id;
        self.apply(id, MirrorChange::SetPaused(paused), deadline).await?;
        self.describe_latest(id, deadline).await
    }

    /// Renames stopped topics and copies them again. Without `topics`, this applies to all stopped topics.
    ///
    /// # Errors
    /// `UnknownMirror`; `MirrorConflict` if a topic is not stopped.
    pub fn resync_mirror(
        &self,
        context: &RequestContext,
        name: String,
        mut topics: Vec<String>,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::ResyncMirror, &[CLUSTER_RESOURCE]);
        let deadline = context.deadline;
        self.run_change(self.audited(admitted, &name), async move {
            let mirror = self.find(&name, deadline).await?;
            topics.iter().try_for_each(|topic| wire::topic_name::validate(topic))?;
            if topics.is_empty() {
                let stopped = mirror
                    .topics
                    .iter()
                    .filter(|(_, topic)| matches!(topic.state, MirrorTopicState::Stopped(_)));
                topics.extend(stopped.map(|(name, _)| name.clone()));
            }
            if topics.is_empty() {
                let message = format!("mirror {name:?} has no topic in the state \"stopped\"");
                return Err(
                    ApiError::new(ErrorCode::MirrorConflict, message).hint("check the status of the mirror")
                );
            }
            self.apply(mirror.id, MirrorChange::Resync(topics.clone()), deadline).await?;
            self.wait_for_copies(mirror.id, &topics, deadline).await
        })
    }

    /// Deletes a promoted mirror, or another mirror together with its copies.
    ///
    /// # Errors
    /// `UnknownMirror`; `MirrorConflict` if `delete_topics` does not fit the state, and during a switchover.
    pub fn delete_mirror(
        &self,
        context: &RequestContext,
        name: String,
        delete_topics: bool,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let admitted = self.access.admit(context, Operation::DeleteMirror, &[CLUSTER_RESOURCE]);
        let deadline = context.deadline;
        self.run_change(self.audited(admitted, &name), async move {
            let id = self.find(&name, deadline).await?.id;
            self.apply(id, MirrorChange::Delete { delete_topics }, deadline).await
        })
    }

    /// Names the mirror in the audit entry of a request that was authorized on the cluster.
    pub(super) fn audited(
        &self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        name: &str,
    ) -> Result<AdmittedRequestAudit, ApiError> {
        admitted.map(|audit| audit.with_resources(&self.access, [format!("mirror/{name}")]))
    }

    /// Runs an operator's request, and converts `Conflict` to `MirrorConflict`. Clients retry a `Conflict`,
    /// which could apply the request in a state that the operator has not seen.
    pub(super) fn run_change<'a, T: Send + 'a>(
        &'a self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        change: impl Future<Output = Result<T, ApiError>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, ApiError>> {
        let change = change.map_err(|error| match error.code {
            ErrorCode::Conflict => ApiError { code: ErrorCode::MirrorConflict, ..error },
            _ => error,
        });
        self.access.run_admitted(admitted, change)
    }

    async fn try_refresh(&self, deadline: Instant) {
        drop(
            self.access.deps().metadata.refresh(deadline.min(Instant::now() + STATUS_REFRESH_TIMEOUT)).await,
        );
    }

    /// Looks up a mirror in the latest metadata.
    pub(super) async fn find(&self, name: &str, deadline: Instant) -> Result<Arc<Mirror>, ApiError> {
        self.access.deps().metadata.refresh(deadline).await?;
        self.find_local(name)
    }

    fn find_local(&self, name: &str) -> Result<Arc<Mirror>, ApiError> {
        self.image().mirrors.get(name).cloned().ok_or_else(|| {
            ApiError::new(
                ErrorCode::UnknownMirror,
                format!("mirror {:?} does not exist", truncate_name(name)),
            )
        })
    }

    pub(super) fn latest(&self, id: MirrorId) -> Result<Arc<Mirror>, ApiError> {
        let mirror = self.image().mirrors.by_id(id).cloned();
        mirror.ok_or_else(|| ApiError::new(ErrorCode::UnknownMirror, "the mirror was deleted"))
    }

    pub(super) async fn describe_latest(
        &self,
        id: MirrorId,
        deadline: Instant,
    ) -> Result<MirrorStatus, ApiError> {
        let mirror = self.latest(id)?;
        Ok(self.describe(&mirror, deadline).await)
    }

    /// Keeps the stored credentials of `mirror` from an address that `spec` adds by mistake.
    async fn verify_new_addresses(
        &self,
        mirror: &Mirror,
        mut spec: MirrorSpec,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        spec.source.addresses.retain(|address| !mirror.spec.source.addresses.contains(address));
        if spec.source.addresses.is_empty() {
            return Ok(());
        }
        self.runner()?.verify_addresses(spec, mirror.source_cluster.clone(), wait_deadline(deadline)).await
    }

    async fn check_source(
        &self,
        spec: &MirrorSpec,
        existing: Option<&Mirror>,
        users: bool,
        deadline: Instant,
    ) -> Result<SourceCheck, ApiError> {
        let mut source = self.runner()?.check(spec.clone(), users, wait_deadline(deadline)).await?;
        source.topics.retain(|name| spec.covers(name));
        let message = if source.cluster_id == self.image().cluster_id.to_string() {
            "a cluster cannot mirror itself".to_owned()
        } else if let Some(mirror) = existing.filter(|mirror| mirror.source_cluster != source.cluster_id) {
            format!(
                "the source addresses belong to cluster {:?}, not to {:?}",
                source.cluster_id, mirror.source_cluster
            )
        } else {
            return Ok(source);
        };
        Err(ApiError::new(ErrorCode::MirrorSource, message).hint("check the addresses of the source cluster"))
    }

    /// Waits briefly until `names` are stopped or have copies with leaders, and returns the status.
    async fn wait_for_copies(
        &self,
        id: MirrorId,
        names: &[String],
        deadline: Instant,
    ) -> Result<MirrorStatus, ApiError> {
        let is_settled = |image: &MetadataImage| {
            let Some(mirror) = image.mirrors.by_id(id).filter(|mirror| mirror.state.is_copying()) else {
                return Some(());
            };
            let has_copy = |name: &String| match mirror.topics.get(name).map(|entry| &entry.state) {
                Some(MirrorTopicState::Copying) => image
                    .topic(name)
                    .is_some_and(|topic| topic.partitions.iter().all(|partition| partition.leader.is_some())),
                state => matches!(state, Some(MirrorTopicState::Stopped(_))),
            };
            names.iter().all(has_copy).then_some(())
        };
        let until = wait_deadline(deadline).min(Instant::now() + COPY_CREATION_TIMEOUT);
        self.routing.wait_for_image(until, is_settled).await;
        loop {
            let status = self.describe_latest(id, deadline).await?;
            let is_known = status
                .topics
                .iter()
                .all(|topic| !topic.lag_unknown || topic.state == MirrorTopicHealth::Stopped);
            if is_known || !status.state.is_copying() || Instant::now() >= until {
                return Ok(status);
            }
            tokio::time::sleep(FIRST_FETCH_POLL_INTERVAL).await;
        }
    }
}

/// The local topics that have one of `names` and do not belong to `mirror`. Fails if there is one, unless they
/// are `allowed`.
fn existing_topics(
    image: &MetadataImage,
    mirror: &Mirror,
    names: &[String],
    allowed: bool,
) -> Result<Vec<TopicId>, ApiError> {
    let new_names = names.iter().filter(|name| !mirror.topics.contains_key(*name));
    let existing: Vec<_> = new_names.filter_map(|name| image.topic(name)).collect();
    match existing.first().filter(|_| !allowed) {
        Some(topic) => {
            let message = format!("topic {:?} already exists in this cluster", topic.name);
            Err(ApiError::new(ErrorCode::TopicExists, message).hint(
                "delete the topic or exclude it from the mirror; if the topic was originally mirrored from \
                 this cluster, create the mirror with the failback option",
            ))
        }
        None => Ok(existing.iter().map(|topic| topic.id).collect()),
    }
}

fn updated_exclusions(mirror: &Mirror, request: &UpdateMirrorRequest) -> Result<BTreeSet<String>, ApiError> {
    let mut excluded = mirror.excluded_groups.clone();
    excluded.retain(|name| !request.include_groups.contains(name));
    excluded.extend(request.exclude_groups.iter().cloned());
    // The names are not validated as group ids, because an invalid id is a reason to exclude a Kafka group.
    if excluded.len() > EXCLUDED_GROUPS_MAX || excluded.iter().map(String::len).sum::<usize>() > 256 << 10 {
        let message =
            format!("a mirror can exclude at most {EXCLUDED_GROUPS_MAX} groups, with 256 KiB of names");
        return Err(invalid(&message, "delete unused groups in the source cluster"));
    }
    Ok(excluded)
}

fn updated_spec(old: &MirrorSpec, request: UpdateMirrorRequest) -> MirrorSpec {
    let UpdateMirrorRequest { topics, addresses, credentials, certificate, tls, ca_pem, schemas, .. } =
        request;
    let mut spec = old.clone();
    spec.schemas = schemas.unwrap_or(spec.schemas);
    spec.topics = topics.unwrap_or(spec.topics);
    spec.source.addresses = addresses.unwrap_or(spec.source.addresses);
    spec.source.tls = tls.unwrap_or(spec.source.tls || certificate.is_some());
    let kept = if request.clear_credentials { SourceCredentials::None } else { spec.source.credentials };
    let certificate = certificate.or_else(|| kept.certificate().cloned());
    spec.source.credentials = credentials.unwrap_or(kept).with_certificate(certificate);
    // A stored CA certificate would turn TLS back on.
    spec.source.ca_pem = ca_pem.or(spec.source.ca_pem.filter(|_| tls != Some(false)));
    spec
}

#[cfg(test)]
mod tests {
    use engine::metadata::secret_text::SecretText;

    use super::*;

    #[test]
    fn login_and_certificate_are_replaced_independently() {
        let token = |text: &str| SourceCredentials::Token(SecretText(text.into()));
        let certificate = |text: &str| {
            Some(ClientCertificate { chain: SecretText(text.into()), key: SecretText::default() })
        };
        let mut old = MirrorSpec::default();
        old.source.credentials = token("old").with_certificate(certificate("old"));
        let update = |credentials, certificate| {
            let request = UpdateMirrorRequest { credentials, certificate, ..Default::default() };
            updated_spec(&old, request).source.credentials
        };
        assert_eq!(update(Some(token("new")), None), token("new").with_certificate(certificate("old")));
        assert_eq!(update(None, certificate("new")), token("old").with_certificate(certificate("new")));
    }
}
