//! The inputs and the growing result of a comparison, and the rules that apply to every type of resource.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::cluster_state::{ClusterState, EffectiveConfig};
use crate::file_fields::FieldMap;
use crate::model::{AclEntry, QueueSpec, ResourceId, ResourceSet};
use crate::plan::{ChangeAction, Operation, Phase, Plan, ResourceChange};
use crate::problem_list::ProblemList;

pub(super) struct Comparison<'a> {
    pub declared: &'a ResourceSet,
    pub declared_configs: &'a BTreeMap<String, EffectiveConfig>,
    pub state: &'a ClusterState,
    pub plan: Plan,
    pub problems: ProblemList,
}

impl<'a> Comparison<'a> {
    /// Adds the change of a declared resource to the plan unless it is empty, and claims the resource.
    pub(super) fn record(&mut self, mut change: ResourceChange, acl: Option<&AclEntry>) {
        let (owner, current) = (self.declared.owner.as_ref(), self.state.owners.get(&change.id));
        // Files without an owner, such as exports, may list the resources of any owner but not change them.
        if let Some(other) = current.filter(|_| current != owner && (owner.is_some() || !change.is_empty())) {
            let hint = "change it in that owner's files, or remove it there and apply them with --release";
            let error = ApiError::new(ErrorCode::ResourceOwned, format!("it belongs to owner {other:?}"));
            self.problems.add(&change.id, error.hint(hint));
        } else if owner.is_some() && (current.is_none() || self.state.reservations.contains(&change.id)) {
            self.plan.claims.push(resource_ref(&change.id, acl));
            if change.action == ChangeAction::Update {
                change.fields.insert("owner".to_owned(), (Value::Null, json!(owner)));
            }
        }
        if !change.is_empty() {
            self.plan.changes.push(change);
        }
    }

    pub(super) fn schedule(&mut self, phase: Phase, id: &ResourceId, operation: Operation) {
        self.plan.operations.entry(phase).or_default().push((id.clone(), operation));
    }

    pub(super) fn reject(&mut self, id: &ResourceId, message: impl Into<String>, hint: &str) {
        self.problems.add(id, ApiError::new(ErrorCode::Conflict, message).hint(hint));
    }

    pub(super) fn warn(&mut self, id: &ResourceId, message: &str) {
        self.plan.warnings.push(format!("{}: {message}", self.plan.describe(id)));
    }

    /// The settings of a declared or existing topic.
    pub(super) fn topic_config(&self, name: &str) -> Option<&'a EffectiveConfig> {
        self.declared_configs.get(name).or(self.state.topic_configs.get(name))
    }

    /// The queues that the cluster has after the creations and updates.
    pub(super) fn resulting_queues(&self) -> BTreeMap<&'a String, &'a QueueSpec> {
        let mut queues = BTreeMap::from_iter(&self.state.resources.queues);
        queues.extend(self.declared.queues.iter());
        queues
    }
}

impl ResourceChange {
    /// Compares the fields of a resource. `before` is `None` if the resource does not exist.
    pub(super) fn from_fields(id: &ResourceId, before: Option<FieldMap>, after: FieldMap) -> Self {
        let action = if before.is_some() { ChangeAction::Update } else { ChangeAction::Create };
        let mut fields: BTreeMap<String, (Value, Value)> = BTreeMap::new();
        for (key, value) in flatten(before.unwrap_or_default()) {
            fields.entry(key).or_default().0 = value;
        }
        for (key, value) in flatten(after) {
            fields.entry(key).or_default().1 = value;
        }
        fields.retain(|_, (before, after)| before != after);
        Self { id: id.clone(), action, fields, loss: None }
    }

    /// Records that a secret is set, without its value.
    pub(super) fn add_secret(&mut self, key: &str) {
        let before = (self.action == ChangeAction::Update).then_some("(hidden)");
        self.fields.insert(key.to_owned(), (json!(before), json!("(new value)")));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.action == ChangeAction::Update && self.fields.is_empty()
    }
}

/// Replaces maps with fields such as `config.retention_ms`.
fn flatten(fields: FieldMap) -> impl Iterator<Item = (String, Value)> {
    fields.into_iter().flat_map(|(key, value)| match value {
        Value::Object(map) => {
            map.into_iter().map(|(inner, value)| (format!("{key}.{inner}"), value)).collect()
        }
        value => vec![(key, value)],
    })
}

pub(super) fn resource_ref(id: &ResourceId, acl: Option<&AclEntry>) -> pb::ResourceRef {
    let name = if acl.is_some() { String::new() } else { id.name.clone() };
    pb::ResourceRef { kind: id.kind.name().to_owned(), name, acl: acl.map(AclEntry::to_rule) }
}

pub(super) fn has_cleanup_policy(config: &EffectiveConfig, policy: &str) -> bool {
    config.get("cleanup_policy").is_some_and(|policies| policies.contains(policy))
}
