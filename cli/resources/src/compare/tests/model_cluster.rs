//! Executes plans on a [`ClusterState`], and asserts the preconditions that brokers enforce.

use std::collections::BTreeMap;

use wire::api_error::ApiError;
use wire::pb;

use crate::cluster_state::{ClusterState, DesiredState, EffectiveConfig};
use crate::compare::compare;
use crate::compare::undeclared::index;
use crate::model::{AclEntry, ResourceId, ResourceKind, ResourceSet, SchemaSpec, TopicSpec};
use crate::plan::{Operation, Plan, UndeclaredPolicy};

#[derive(Default)]
pub(super) struct ModelCluster(pub ClusterState);

impl ModelCluster {
    pub(super) fn plan(&mut self, file: &str, policy: UndeclaredPolicy) -> Result<Plan, ApiError> {
        let (resources, state) = (crate::file::parse("f", file.as_bytes()).unwrap(), &mut self.0);
        state.topic_configs = effective_configs(&state.resources);
        state.registered.clear();
        for (position, spec) in resources.schemas_in_order() {
            let mut versions =
                state.resources.subjects.get(&position.0).into_iter().flat_map(|s| &s.versions);
            let found = versions.find(|version| version.schema == spec.schema);
            state.registered.extend(found.map(|found| (position, found.version.unwrap())));
        }
        compare(&DesiredState { topic_configs: effective_configs(&resources), resources }, state, policy)
    }

    /// Stops after `limit` operations, as if the command were killed.
    pub(super) fn execute(&mut self, owner: &str, plan: &Plan, limit: usize) {
        self.claim(owner, plan);
        let mut operations = plan.operations.values().flatten();
        operations.by_ref().take(limit).for_each(|(id, operation)| self.send(id, operation.clone()));
        if operations.next().is_some() {
            return;
        }
        self.0.resources.acls.extend(plan.added_acls.clone());
        self.0.resources.acls.retain(|acl| !plan.removed_acls.contains(acl));
        self.claim(owner, plan);
        let removed = plan.removed_acls.iter().map(|acl| ResourceKind::Acl.id(acl));
        plan.releases.iter().map(resource_id).chain(removed).for_each(|id| _ = self.0.owners.remove(&id));
    }

    fn claim(&mut self, owner: &str, plan: &Plan) {
        for id in plan.claims.iter().map(resource_id) {
            assert!(self.0.owners.insert(id.clone(), owner.to_owned()).is_none_or(|old| old == owner));
            match index(&self.0.resources).contains_key(&id) {
                true => self.0.reservations.remove(&id),
                false => self.0.reservations.insert(id),
            };
        }
    }

    fn send(&mut self, id: &ResourceId, operation: Operation) {
        let (existed, name) = (index(&self.0.resources).contains_key(id), id.name.clone());
        let set = &mut self.0.resources;
        match operation {
            Operation::ConfigureSubject(config) => _ = self.0.subject_configs.insert(name, config),
            Operation::RegisterSchema { schema, .. } => {
                assert!(schema.references.iter().all(|used| set.referenced(used).is_some()));
                let versions = &mut set.subjects.entry(name).or_default().versions;
                versions.push(SchemaSpec { version: u32::try_from(versions.len() + 1).ok(), schema });
            }
            Operation::CreateTopic(new) => {
                let topic = TopicSpec {
                    partitions: Some(new.partitions.max(1)),
                    replication_factor: Some(new.replication_factor.max(1)),
                    config: new.config,
                    labels: new.labels,
                    protected: Some(new.protected),
                    allow_kafka_values: false,
                };
                assert!(set.topics.insert(name, topic).is_none());
            }
            Operation::UpdateTopic(update) => {
                let topic = set.topics.get_mut(&name).unwrap();
                topic.partitions = topic.partitions.max(Some(update.partitions));
                topic.protected = update.protected.or(topic.protected);
                topic.config.retain(|key, _| !update.reset.contains(key));
                topic.config.extend(update.set);
                topic.labels.retain(|key, _| !update.remove_labels.contains(key));
                topic.labels.extend(update.labels);
            }
            Operation::SetReplicationFactor(factor) => {
                set.topics.get_mut(&name).unwrap().replication_factor = Some(factor)
            }
            Operation::PutQueue { mut queue, exists } => {
                let old = set.queues.get(&name).map(|old| old.options.clone()).unwrap_or_default();
                let new = &mut queue.options;
                for (old, new) in [(old.rate, &mut new.rate), (old.log_topic, &mut new.log_topic)] {
                    *new = new.take().or(old).filter(|value| !value.is_empty());
                }
                assert_eq!(set.queues.insert(name, *queue).is_some(), exists)
            }
            Operation::PutUser(user) => {
                assert_eq!(user.exists, existed);
                set.users.entry(name).or_default().roles = user.roles.into_iter().collect();
            }
            Operation::SetQuota(quota) => _ = set.quotas.insert(name, quota),
            Operation::PutCron { settings, exists } => {
                assert_eq!(set.crons.insert(name, settings).is_some(), exists)
            }
            Operation::DeleteCron => _ = set.crons.remove(&name).unwrap(),
            Operation::DeleteQueue => _ = set.queues.remove(&name).unwrap(),
            Operation::DeleteTopic => _ = set.topics.remove(&name).unwrap(),
            Operation::DeleteSubject => _ = set.subjects.remove(&name).unwrap(),
            Operation::DeleteQuota(_) => _ = set.quotas.remove(&name).unwrap(),
            Operation::DeleteUser => {
                set.users.remove(&name).unwrap();
                set.acls.retain(|acl| acl.deny || acl.principal != name);
            }
        }
        assert!(
            set.queues
                .values()
                .all(|queue| queue.output_topics().all(|topic| set.topics.contains_key(topic)))
        );
        let existing = index(set);
        self.0.owners.retain(|id, _| existing.contains_key(id) || self.0.reservations.contains(id));
    }
}

fn resource_id(resource: &pb::ResourceRef) -> ResourceId {
    let name = resource.acl.clone().map_or(resource.name.clone(), |acl| AclEntry::from(acl).to_string());
    ResourceKind::from_name(&resource.kind).unwrap().id(name)
}

fn effective_configs(set: &ResourceSet) -> BTreeMap<String, EffectiveConfig> {
    let defaults = [("retention_ms", "7"), ("cleanup_policy", "delete"), ("delete_retention_ms", "5")];
    let with_defaults = |topic: &TopicSpec| {
        let mut config =
            EffectiveConfig::from(defaults.map(|(key, value)| (key.to_owned(), value.to_owned())));
        config.extend(topic.config.clone());
        config
    };
    set.topics.iter().map(|(name, topic)| (name.clone(), with_defaults(topic))).collect()
}
