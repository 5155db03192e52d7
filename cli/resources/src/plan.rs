//! The result of a comparison: the changes to show to the user, and the requests that make them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use wire::pb;

use crate::cluster_state::SchemaPosition;
use crate::model::{AclEntry, QueueSpec, ResourceId};
use crate::problem_list::ProblemList;

/// The changes that make a cluster match the declared resources. It has no `Debug`, because it holds secrets.
#[derive(Clone, Default)]
pub struct Plan {
    /// One entry for each resource that differs.
    pub changes: Vec<ResourceChange>,
    /// Warnings that do not prevent the changes.
    pub warnings: Vec<String>,
    /// The changes that the brokers would reject after earlier ones. They fail the dry run, but not `diff`.
    pub(crate) expected_rejections: ProblemList,
    /// The declared and existing webhooks and routes.
    pub(crate) subscriptions: BTreeSet<ResourceId>,
    /// The requests of each phase.
    pub(crate) operations: BTreeMap<Phase, Vec<(ResourceId, Operation)>>,
    pub(crate) added_acls: Vec<AclEntry>,
    pub(crate) removed_acls: Vec<AclEntry>,
    /// The deny ACLs of deleted users. They are added again, because older brokers delete them with the user.
    pub(crate) kept_denials: Vec<AclEntry>,
    pub(crate) claims: Vec<pb::ResourceRef>,
    pub(crate) releases: Vec<pb::ResourceRef>,
    /// The released ACLs that are claimed for their co-owners, by new owner.
    pub(crate) transfers: BTreeMap<String, Vec<pb::ResourceRef>>,
    /// The resources to delete, named as in their claims.
    pub(crate) pruned: BTreeSet<ResourceId>,
    /// The ID of each topic and the creation time of each queue. A confirmation does not extend to a recreated one.
    pub(crate) incarnations: BTreeMap<ResourceId, String>,
    /// The deny ACLs that start to apply to the caller's name or roles.
    /// An ACL for a role that the caller gains has its own ID, but names the caller.
    pub(crate) caller_denials: Vec<(ResourceId, AclEntry)>,
    /// The version numbers of the declared schemas that the registry already has.
    pub(crate) registered: BTreeMap<SchemaPosition, u32>,
}

/// The treatment of resources that the owner applied earlier, but does not declare anymore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndeclaredPolicy {
    /// Keep the resources and their ownership.
    Keep,
    /// Delete the resources.
    Delete,
    /// Keep the resources, and release their ownership.
    Release,
}

/// The change to one resource. It contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceChange {
    /// The resource.
    pub id: ResourceId,
    /// The type of the change.
    pub action: ChangeAction,
    /// The old and new value of each field that changes, by its key in a resource file. Null means unset.
    pub fields: BTreeMap<String, (Value, Value)>,
    /// The loss that the change can cause. Such a change needs a confirmation.
    pub loss: Option<&'static str>,
}

/// The type of a [`ResourceChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeAction {
    /// Creates the resource.
    Create,
    /// Changes the resource or its owner.
    Update,
    /// Deletes the resource.
    Delete,
}

/// The phases of an execution, in order. Deletions follow the changes that end the use of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Subjects,
    /// The replication factor must not be below `min_insync_replicas` at any time.
    AddReplicas,
    Topics,
    RemoveReplicas,
    Queues,
    /// A queue that starts at the latest offset must not miss the first tick.
    Crons,
    Users,
    Quotas,
    DeleteCrons,
    DeleteQueues,
    DeleteTopics,
    DeleteSubjects,
    DeleteSecurity,
    /// A new password ends the caller's session.
    Caller,
}

/// A request about one resource, whose [`ResourceId`] supplies any name that the variant lacks.
#[derive(Clone)]
pub(crate) enum Operation {
    ConfigureSubject(pb::SchemaConfig),
    RegisterSchema { index: usize, schema: pb::Schema },
    CreateTopic(pb::CreateTopicRequest),
    UpdateTopic(pb::UpdateTopicRequest),
    SetReplicationFactor(u32),
    PutQueue { queue: Box<QueueSpec>, exists: bool },
    PutCron { settings: pb::CronSettings, exists: bool },
    PutUser(pb::PutUserRequest),
    SetQuota(pb::Quota),
    DeleteQueue,
    DeleteCron,
    DeleteTopic,
    DeleteSubject,
    DeleteUser,
    DeleteQuota(pb::DeleteQuotaRequest),
}

impl Plan {
    /// Returns the type of a resource as files name it, which tells subscriptions from queues.
    pub fn kind_name(&self, id: &ResourceId) -> &'static str {
        if self.subscriptions.contains(id) { "subscription" } else { id.kind.name() }
    }

    /// Returns the type and the name of a resource.
    pub fn describe(&self, id: &ResourceId) -> String {
        format!("{} {}", self.kind_name(id), id.name)
    }

    /// Returns the changes that need a confirmation.
    pub fn destructive_changes(&self) -> impl Iterator<Item = &ResourceChange> {
        self.changes.iter().filter(|change| change.loss.is_some())
    }
}

impl ChangeAction {
    /// Returns the lowercase name of the action.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
        }
    }
}
