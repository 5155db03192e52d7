//! Records changes, logins and denials in the audit log.
//!
//! The response to a change is held until its audit entry is written, for at most [`AUDIT_WRITE_TIMEOUT`].
//! After that, the entry is written as soon as possible, if necessary after the next broker start.

pub(crate) mod pending_entries;
pub(crate) mod recent_denials;

use std::time::Duration;

use engine::metadata::topic::config::override_key;
use engine::schema::{CompatibilityLevel, CompatibilityPolicy, RegistryMode};
use engine::security::{AclOperation, ResourceKind};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;

use crate::access::AccessLayer;
use crate::access::audit::pending_entries::{
    AdmittedRequestAudit, AuditActor, AuditEntry, AuditOutcome, ChangeReporter, ChangeToAudit,
};
use crate::{Operation, Principal, RequestContext};

/// Maximum time that a response waits for its audit entry to be written.
const AUDIT_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The invalid topic name with which the SDK requests metadata for no topics.
const NO_TOPIC: &str = ".";
/// The names of an entry are cut to these sizes, each and in total, so that the entry always fits into a record.
const NAME_BYTES_MAX: usize = 640;
const ALL_NAMES_BYTES_MAX: usize = 512 << 10;

impl AdmittedRequestAudit {
    /// Sets the resource names to audit, for changes where they differ from the names that were authorized.
    pub(crate) fn with_resources(
        mut self,
        api: &AccessLayer,
        names: impl IntoIterator<Item = String>,
    ) -> Self {
        if let Some(change) = &mut self.change {
            change.names = names.into_iter().collect();
            change.before = api.resource_states(change.operation, &change.names);
        }
        self
    }

    /// Adds a name, such as a partition, after the name that was authorized.
    pub(crate) fn with_detail(mut self, detail: String) -> Self {
        if let Some(change) = &mut self.change {
            change.names.push(detail);
        }
        self
    }

    /// Lets the operation complete the entry through `reporter`.
    pub(crate) fn with_reporter(mut self, reporter: &ChangeReporter) -> Self {
        if let Some(change) = &mut self.change {
            change.report = reporter.clone();
        }
        self
    }

    /// A dry run changes nothing, so it has no entry.
    pub(crate) fn unless_dry_run(self, dry_run: bool) -> Self {
        Self { change: self.change.filter(|_| !dry_run), ..self }
    }
}

/// Cuts the names of an entry. A last name counts those that do not fit.
fn cut_names(names: &[impl AsRef<str>]) -> Vec<String> {
    let (mut kept, mut bytes) = (Vec::new(), 0);
    for name in names.iter().map(AsRef::<str>::as_ref) {
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        // In JSON, a name also takes two quotes, a comma and its escapes.
        bytes += serde_json::to_string(name).map_or(0, |text| text.len()) + 1;
        if bytes > ALL_NAMES_BYTES_MAX {
            kept.push(format!("and {} more", names.len() - kept.len()));
            break;
        }
        kept.push(name.to_owned());
    }
    kept
}

fn outcome_of(error: Option<&ApiError>) -> AuditOutcome {
    match error.map(|error| error.code) {
        None => AuditOutcome::Done,
        Some(ErrorCode::Denied | ErrorCode::LoginRequired | ErrorCode::LoginExpired) => AuditOutcome::Refused,
        Some(code) if code.definite() => AuditOutcome::Failed,
        Some(_) => AuditOutcome::Unknown,
    }
}

/// Guards a change in progress. If the request is cancelled, dropping the guard audits the outcome as
/// unknown.
struct InFlightChangeAuditGuard<'a> {
    api: &'a AccessLayer,
    change: Option<Box<ChangeToAudit>>,
}

impl Drop for InFlightChangeAuditGuard<'_> {
    fn drop(&mut self) {
        if let Some(change) = self.change.take() {
            let entry = AuditEntry { outcome: AuditOutcome::Unknown, ..self.api.audit_entry(*change, None) };
            self.api.audit_log.add(&entry, None);
        }
    }
}

impl AccessLayer {
    /// Captures the state before a change. Returns `None` if the request is not audited.
    pub(crate) fn begin_audit(
        &self,
        context: &RequestContext,
        operation: Operation,
        names: &[&str],
    ) -> Option<Box<ChangeToAudit>> {
        if !operation.is_audited() || !self.is_security_enabled() || context.principal == Principal::Broker {
            return None;
        }
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let before = self.resource_states(operation, &names);
        let (actor, report) = (AuditActor::from_context(context), ChangeReporter::default());
        Some(Box::new(ChangeToAudit { actor, operation, names, before, report }))
    }

    /// Captures the state before a mirror writes these security entries. No user is involved, so the entry names
    /// the mirror as its client.
    pub(crate) fn begin_mirror_audit(&self, mirror: &str, names: Vec<String>) -> AdmittedRequestAudit {
        let change = (self.is_security_enabled() && !names.is_empty()).then(|| {
            let actor = AuditActor { client: format!("mirror/{mirror}"), ..AuditActor::default() };
            let before = self.resource_states(Operation::ImportUsers, &names);
            Box::new(ChangeToAudit {
                actor,
                operation: Operation::ImportUsers,
                names,
                before,
                report: ChangeReporter::default(),
            })
        });
        AdmittedRequestAudit { change, refresh_deadline: None }
    }

    /// Runs a change, on current metadata if it needs that, then waits for its audit entry to be written.
    pub(crate) async fn run_audited<T>(
        &self,
        AdmittedRequestAudit { change, refresh_deadline }: AdmittedRequestAudit,
        work: BoxFuture<'_, Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let mut guard = InFlightChangeAuditGuard { api: self, change };
        let result = async {
            if let Some(deadline) = refresh_deadline {
                self.require_current_metadata(deadline).await?;
                if let Some(change) = &mut guard.change {
                    change.before = self.resource_states(change.operation, &change.names);
                }
            }
            work.await
        }
        .await;
        if let Some(change) = guard.change.take() {
            let error = result.as_ref().err();
            self.audit_outcome(change, error).await;
        }
        result
    }

    async fn audit_outcome(&self, change: Box<ChangeToAudit>, error: Option<&ApiError>) {
        let changes_state = change.operation.has_audited_state();
        let entry = self.audit_entry(*change, error);
        // Nothing changed (a dry run or a no-op), so there is nothing to audit.
        if entry.outcome == AuditOutcome::Done && changes_state && entry.before == entry.after {
            return;
        }
        let (written_tx, written_rx) = oneshot::channel();
        self.audit_log.add(&entry, Some(written_tx));
        let _ = timeout(AUDIT_WRITE_TIMEOUT, written_rx).await;
    }

    fn audit_entry(&self, change: ChangeToAudit, error: Option<&ApiError>) -> AuditEntry {
        let ChangeToAudit { actor, operation, mut names, before, report } = change;
        let report = report.take();
        if let Some(details) = report.details {
            names.truncate(1);
            names.extend(details);
        }
        let error = error.or(report.error.as_ref());
        AuditEntry {
            time_ms: self.now_ms(),
            actor,
            operation: operation.name(),
            resource: operation.resource().name(),
            after: self.resource_states(operation, &names),
            names: cut_names(&names),
            outcome: outcome_of(error),
            error: error.map(|error| error.code.code().to_owned()),
            before,
            times: 1,
        }
    }

    /// Records a rejected request so that `explain` can report it.
    pub(crate) fn record_rejection(
        &self,
        context: &RequestContext,
        resource: (ResourceKind, &str),
        error: &ApiError,
    ) {
        self.recent_denials.record(self.now_ms(), context, resource, error);
    }

    /// Records that a client used an unsupported version of a Kafka API, so that `explain` can report it.
    pub fn record_unsupported_version(&self, context: &RequestContext, api_name: &str, message: String) {
        let error = ApiError::new(ErrorCode::UnsupportedVersion, message);
        self.record_rejection(context, (ResourceKind::Cluster, api_name), &error);
    }

    /// Records an authorization failure in the audit log and for `explain`.
    pub(crate) fn audit_denial(
        &self,
        context: &RequestContext,
        operation: Operation,
        name: &str,
        error: &ApiError,
    ) {
        if (operation, name) != (Operation::DescribeTopics, NO_TOPIC) {
            self.record_denial(context, operation.name(), (operation.resource(), name), error);
        }
    }

    /// Records that the caller lacks a permission on a further resource that its request involves. The entry
    /// is named after the permission, as in `read_topic`.
    pub(crate) fn audit_missing_permission(
        &self,
        context: &RequestContext,
        (permission, kind): (AclOperation, ResourceKind),
        name: &str,
        error: &ApiError,
    ) {
        let operation = format!("{}_{}", permission.name(), kind.name()).replace(['-', ' '], "_");
        self.record_denial(context, operation, (kind, name), error);
    }

    fn record_denial(
        &self,
        context: &RequestContext,
        operation: String,
        (kind, name): (ResourceKind, &str),
        error: &ApiError,
    ) {
        self.record_rejection(context, (kind, name), error);
        self.audit_log.add_deduplicated(AuditEntry {
            time_ms: self.now_ms(),
            actor: AuditActor::from_context(context),
            operation,
            resource: kind.name(),
            names: cut_names(&[name]),
            outcome: AuditOutcome::Refused,
            error: Some(error.code.code().to_owned()),
            before: Value::Null,
            after: Value::Null,
            times: 1,
        });
    }

    /// Records a successful or failed login in the audit log.
    pub(crate) fn audit_login(&self, mut actor: AuditActor, failure: Option<&ApiError>) {
        let security = self.security();
        let is_known = |name: &str| security.users.contains_key(name) || security.acl_index.has_deny(name);
        // An unknown name may be a password that was typed into the wrong field.
        if failure.is_some() && !actor.user.is_empty() && !is_known(&actor.user) {
            "(unknown)".clone_into(&mut actor.user);
        }
        self.audit_log.add_deduplicated(AuditEntry {
            time_ms: self.now_ms(),
            actor,
            operation: "login".to_owned(),
            resource: ResourceKind::Cluster.name(),
            names: Vec::new(),
            outcome: if failure.is_some() { AuditOutcome::Refused } else { AuditOutcome::Done },
            error: failure.map(|error| error.code.code().to_owned()),
            before: Value::Null,
            after: Value::Null,
            times: 1,
        });
    }

    /// The current state of the named resources, without secrets. Null for resources whose state is not
    /// audited.
    fn resource_states(&self, operation: Operation, names: &[String]) -> Value {
        let kind =
            if operation == Operation::ImportSchemas { ResourceKind::Subject } else { operation.resource() };
        // The further names of these operations are details, such as a user's tokens or a queue's jobs. Programs expect
        // only the state of the first.
        let has_details = matches!(
            operation,
            Operation::PutUser
                | Operation::DeleteUser
                | Operation::RetryJobs
                | Operation::CancelJobs
                | Operation::SettleDeadLetters
                | Operation::CancelScheduled
                | Operation::SkipOffsets
                | Operation::RecoverPartition
                | Operation::TransferLeader
        );
        let names = names.get(..1).filter(|_| has_details).unwrap_or(names);
        let states: Vec<Value> = match kind {
            ResourceKind::Subject if names.is_empty() => vec![self.subject_state(None)],
            ResourceKind::Subject => names.iter().map(|name| self.subject_state(Some(name))).collect(),
            ResourceKind::Topic if operation.is_cron_write() => {
                names.iter().map(|path| self.cron_state(path)).collect()
            }
            ResourceKind::Topic if operation == Operation::PurgeTopic => {
                names.iter().map(|name| self.deleted_topics_state(name)).collect()
            }
            ResourceKind::Topic => names.iter().map(|name| self.topic_state(name)).collect(),
            ResourceKind::Group | ResourceKind::Subscription => {
                names.iter().map(|name| self.queue_state(name)).collect()
            }
            ResourceKind::Cluster => {
                let security = self.security();
                let state = |path: &String| match path.strip_prefix("mirror/") {
                    Some(name) => self.mirror_state(name),
                    None => security.redacted_entry(path),
                };
                names.iter().map(state).collect()
            }
            ResourceKind::TransactionalId => Vec::new(),
        };
        match <[Value; 1]>::try_from(states) {
            Ok([state]) => state,
            Err(all_states) if all_states.iter().all(Value::is_null) => Value::Null,
            Err(all_states) => Value::Array(all_states),
        }
    }

    fn deleted_topics_state(&self, name: &str) -> Value {
        let image = self.deps().metadata.image();
        let deleted = image.topics.values().filter(|topic| topic.deleted_ms.is_some() && topic.name == name);
        let ids: Vec<String> = deleted.map(|topic| topic.id.to_string()).collect();
        if ids.is_empty() { Value::Null } else { serde_json::json!({ "deleted_topic_ids": ids }) }
    }

    fn topic_state(&self, name: &str) -> Value {
        let image = self.deps().metadata.image();
        let Some(topic) = image.topic(name) else { return Value::Null };
        let mut settings = topic.config.all_entries(&topic.overridden);
        settings.retain(|key, _| topic.overridden.iter().any(|entry| override_key(entry) == key));
        let mut state = json!({
            "partitions": topic.partitions.len(), "replication_factor": topic.replication_factor, "settings": settings,
        });
        if !topic.attributes.labels.is_empty() {
            state["labels"] = json!(topic.attributes.labels);
        }
        if topic.attributes.protected {
            state["protected"] = json!(true);
        }
        state
    }

    /// The settings and a summary of the versions of a subject, or the global settings of the schema registry.
    fn subject_state(&self, name: Option<&str>) -> Value {
        let image = self.deps().metadata.image();
        let settings = image.schemas.own_settings(name);
        let mut state = json!({
            "compatibility": settings.compatibility.map(CompatibilityLevel::name),
            "compatibility_policy": settings.policy.map(CompatibilityPolicy::name),
            "mode": settings.mode.map(RegistryMode::name),
        });
        let Some(name) = name else { return state };
        let Some(subject) = image.schemas.subject(name) else { return Value::Null };
        let (live, latest) = (subject.list(false).count(), subject.list(false).next_back());
        state["versions"] = json!(live);
        state["deleted_versions"] = json!(subject.versions.len() - live);
        state["latest_version"] = json!(latest.map(|(number, _)| number));
        state["latest_id"] = json!(latest.map(|(_, version)| version.id));
        state
    }

    /// The settings of a mirror, without its credentials.
    fn mirror_state(&self, name: &str) -> Value {
        let image = self.deps().metadata.image();
        let Some(mirror) = image.mirrors.get(name) else { return Value::Null };
        let spec = &mirror.spec;
        json!({
            "state": mirror.state.name(), "from": spec.source.addresses, "tls": spec.source.tls,
            "topics": spec.topics, "schemas": spec.schemas, "users": mirror.copies_users,
        })
    }

    /// The settings of the schedule `cron/NAME`, without its record. The version reveals changes to that.
    fn cron_state(&self, path: &str) -> Value {
        let image = self.deps().metadata.image();
        let Some(cron) = path.strip_prefix("cron/").and_then(|name| image.crons.get(name)) else {
            return Value::Null;
        };
        let settings = &cron.settings;
        json!({
            "topic": settings.topic, "schedule": settings.schedule, "time_zone": settings.time_zone,
            "ttl_ms": settings.ttl_ms, "catch_up_ms": settings.catch_up_ms, "paused": cron.paused,
            "version": cron.version,
        })
    }

    fn queue_state(&self, name: &str) -> Value {
        let image = self.deps().metadata.image();
        let Some(queue) = image.queues.get(&GroupId(name.to_owned())) else { return Value::Null };
        let mut settings = serde_json::to_value(&queue.settings).unwrap_or_default();
        // The version reveals changes to the fields that are redacted below.
        settings["version"] = json!(queue.version);
        // Redact the signing secrets and custom headers, which only the endpoint and the owner may know.
        if let Some(push) = settings.get_mut("push").and_then(Value::as_object_mut) {
            push.remove("secrets");
            push.remove("headers");
        }
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_do_not_fit_are_counted() {
        let names = cut_names(&vec![""; 1_000_000]);
        let kept = names.len() - 1;
        assert_eq!(
            (kept, &names[kept]),
            (ALL_NAMES_BYTES_MAX / 3, &format!("and {} more", 1_000_000 - kept))
        );
        let escaped = cut_names(&vec!["\u{1}".repeat(NAME_BYTES_MAX); 1_000]);
        assert!(json!(escaped).to_string().len() < ALL_NAMES_BYTES_MAX + 100);
    }
}
