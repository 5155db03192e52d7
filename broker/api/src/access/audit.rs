//! Records changes, logins and denials in the audit log.
//!
//! The response to a change is held until its audit entry is written, for at most [`AUDIT_WRITE_TIMEOUT`].
//! After that, the entry is written as soon as possible, if necessary after the next broker start.

use std::time::Duration;

use engine::metadata::topic_config::name_of;
use engine::security::ResourceKind;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::ids::GroupId;

use crate::access::Access;
use crate::access::trail::{Actor, AuditNote, Entry, Note, Outcome};
use crate::{Operation, Principal, RequestContext};

/// Maximum time that a response waits for its audit entry to be written.
const WRITTEN_WITHIN: Duration = Duration::from_secs(2);

impl AuditNote {
    /// Sets the resource names to audit, for changes where they differ from the names that were authorized.
    pub(crate) fn about(mut self, api: &Access, names: impl IntoIterator<Item = String>) -> Self {
        if let Some(note) = &mut self.0 {
            note.names = names.into_iter().collect();
            note.before = api.states(note.operation, &note.names);
        }
        self
    }
}

/// Guards a change in progress. If the request is cancelled, dropping the guard audits the outcome as
/// unknown.
struct Begun<'a> {
    api: &'a Access,
    note: Option<Box<Note>>,
}

impl Drop for Begun<'_> {
    fn drop(&mut self) {
        if let Some(note) = self.note.take() {
            let entry = self.api.entry(*note, Outcome::Unknown, None);
            self.api.trail.add(&entry, None);
        }
    }
}

impl Access {
    /// Captures the state before a change. Returns an empty ticket if the request is not audited.
    pub(crate) fn pass(&self, context: &RequestContext, operation: Operation, names: &[&str]) -> AuditNote {
        if !operation.is_change() || !self.is_secured() || context.principal == Principal::Broker {
            return AuditNote(None);
        }
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let before = self.states(operation, &names);
        AuditNote(Some(Box::new(Note { actor: Actor::of(context), operation, names, before })))
    }

    /// Runs a change, then waits for its audit entry to be written before returning the result.
    pub(crate) async fn followed<T>(
        &self,
        AuditNote(note): AuditNote,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let mut begun = Begun { api: self, note };
        let answer = work.await;
        let Some(note) = begun.note.take() else { return answer };
        let (outcome, error) = match &answer {
            Ok(_) => (Outcome::Done, None),
            Err(error) if error.code.definite() => (Outcome::Failed, Some(error)),
            Err(error) => (Outcome::Unknown, Some(error)),
        };
        let changes_state = note.operation.changes_state();
        let entry = self.entry(*note, outcome, error);
        // Nothing changed (a dry run or a no-op), so there is nothing to audit.
        if outcome == Outcome::Done && changes_state && entry.before == entry.after {
            return answer;
        }
        let (written, is_written) = oneshot::channel();
        self.trail.add(&entry, Some(written));
        let _ = timeout(WRITTEN_WITHIN, is_written).await;
        answer
    }

    fn entry(&self, note: Note, outcome: Outcome, error: Option<&ApiError>) -> Entry {
        let Note { actor, operation, names, before } = note;
        Entry {
            time_ms: self.now_ms(),
            actor,
            operation: operation.name(),
            resource: operation.resource().name(),
            after: self.states(operation, &names),
            names,
            outcome,
            error: error.map(|error| error.code.code().to_owned()),
            before,
            times: 1,
        }
    }

    /// Records a rejected request so that `explain` can report it.
    pub(crate) fn note_trouble(
        &self,
        context: &RequestContext,
        about: (ResourceKind, &str),
        error: &ApiError,
    ) {
        self.troubles.note(self.now_ms(), context, about, error);
    }

    /// Records an authorization failure in the audit log and for `explain`.
    pub(crate) fn note_refusal(
        &self,
        context: &RequestContext,
        operation: Operation,
        name: &str,
        error: &ApiError,
    ) {
        self.note_trouble(context, (operation.resource(), name), error);
        let names = vec![name.chars().take(wire::limits::TOPIC_NAME_LEN_MAX).collect()];
        let note = Note { actor: Actor::of(context), operation, names, before: Value::Null };
        let entry = Entry { after: Value::Null, ..self.entry(note, Outcome::Refused, Some(error)) };
        self.trail.add_once(entry);
    }

    /// Records a successful or failed login in the audit log.
    pub(crate) fn note_login(&self, actor: Actor, refused: Option<&ApiError>) {
        self.trail.add_once(Entry {
            time_ms: self.now_ms(),
            actor,
            operation: "login".to_owned(),
            resource: ResourceKind::Cluster.name(),
            names: Vec::new(),
            outcome: if refused.is_some() { Outcome::Refused } else { Outcome::Done },
            error: refused.map(|error| error.code.code().to_owned()),
            before: Value::Null,
            after: Value::Null,
            times: 1,
        });
    }

    /// The current state of the named resources, without secrets. Null for resources whose state is not
    /// audited.
    fn states(&self, operation: Operation, names: &[String]) -> Value {
        let states: Vec<Value> = match operation.resource() {
            ResourceKind::Topic => names.iter().map(|name| self.topic_state(name)).collect(),
            ResourceKind::Group | ResourceKind::Subscription => {
                names.iter().map(|name| self.queue_state(name)).collect()
            }
            ResourceKind::Cluster => {
                let vault = self.vault();
                names.iter().map(|at| vault.shown(at)).collect()
            }
            ResourceKind::TransactionalId => Vec::new(),
        };
        match <[Value; 1]>::try_from(states) {
            Ok([one]) => one,
            Err(several) if several.iter().all(Value::is_null) => Value::Null,
            Err(several) => Value::Array(several),
        }
    }

    fn topic_state(&self, name: &str) -> Value {
        let image = self.parts().metadata.image();
        let Some(topic) = image.topic(name) else { return Value::Null };
        let mut settings = topic.config.all(&topic.overridden);
        settings.retain(|key, _| topic.overridden.iter().any(|entry| name_of(entry) == key));
        let mut state = json!({
            "partitions": topic.partitions.len(), "replication_factor": topic.replication_factor, "settings": settings,
        });
        if !topic.marks.labels.is_empty() {
            state["labels"] = json!(topic.marks.labels);
        }
        if topic.marks.protected {
            state["protected"] = json!(true);
        }
        state
    }

    fn queue_state(&self, name: &str) -> Value {
        let image = self.parts().metadata.image();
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
