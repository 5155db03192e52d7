//! The mirrors and topic roles in the metadata image, and their snapshot parts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use raft_store::envelope_codec::split_by_size;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{ProducerId, TopicId};

use super::definition::{Mirror, MirrorId, MirrorState};
use crate::schema::{SchemaError, SchemaErrorKind};

/// All mirrors of a cluster and the roles of its topics. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorRegistry {
    pub(crate) mirrors: Arc<BTreeMap<String, Arc<Mirror>>>,
    /// Only topics that have ever taken part in a mirror have an entry.
    pub(crate) topics: Arc<BTreeMap<TopicId, TopicMirrorState>>,
    /// The producer ids that were skipped when the first mirror was created.
    pub(crate) skipped_producers: Range<u64>,
}

/// The mirroring state of a topic: its role, its origin and its seal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicMirrorState {
    /// The role.
    pub role: TopicRole,
    /// Increases with every change of `role`. Partitions ignore a write mode of an older generation.
    pub generation: u64,
    /// The topic that this one is, or was, a copy of.
    pub origin: Option<TopicOrigin>,
    /// The switchover that holds the seal or, if the topic is writable, that was released last.
    pub seal: Option<SealToken>,
    /// The partition count with which the copy was created. Records that these partitions lost before their first
    /// fetch may predate the mirror. In all other partitions, they count as lost.
    pub initial_partitions: u32,
}

/// Determines who may write to a topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicRole {
    /// An ordinary topic.
    #[default]
    Writable,
    /// The source of a switchover or the old topic of a failback. It accepts no records.
    Sealed,
    /// A copy, which only its mirror writes.
    Copy,
    /// A diverged topic, or a copy that left its mirror. It accepts no records, and retention does not apply.
    Detached,
}

impl TopicRole {
    /// The user-facing name of the role.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Writable => "writable",
            Self::Sealed => "sealed",
            Self::Copy => "mirroring",
            Self::Detached => "detached",
        }
    }
}

/// The source of a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOrigin {
    /// The id of the source cluster.
    pub cluster: String,
    /// The id of the source topic; nil if the source has no topic ids.
    pub topic: Uuid,
    /// The clusters from which the source topic is itself being copied.
    pub upstream: Vec<String>,
}

/// Identifies one switchover attempt to the source, so that a delayed request of another attempt has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealToken {
    /// The mirror in the target cluster.
    pub mirror: MirrorId,
    /// The attempt.
    pub attempt: u64,
}

impl SealToken {
    /// True if `other` is this attempt or an earlier one of the same mirror.
    #[must_use]
    pub fn supersedes(self, other: Self) -> bool {
        self.mirror == other.mirror && self.attempt >= other.attempt
    }
}

/// A section of a metadata snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MirrorSnapshotPart {
    Mirror(Arc<Mirror>),
    Topics(Vec<(TopicId, TopicMirrorState)>),
    SkippedProducers(u64, u64),
    /// Follows the mirror with this name.
    ExcludedGroups(String, BTreeSet<String>),
    /// Follows the mirror with this name.
    CopiesUsers(String),
}

impl MirrorRegistry {
    /// All mirrors, ordered by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Mirror>> {
        self.mirrors.values()
    }

    /// Looks up a mirror by name.
    pub fn get(&self, name: &str) -> Option<&Arc<Mirror>> {
        self.mirrors.get(name)
    }

    /// Looks up a mirror by id.
    pub fn by_id(&self, id: MirrorId) -> Option<&Arc<Mirror>> {
        self.all().find(|mirror| mirror.id == id)
    }

    /// The state of a topic that has ever taken part in a mirror.
    pub fn topic(&self, id: TopicId) -> Option<&TopicMirrorState> {
        self.topics.get(&id)
    }

    /// All topics that have ever taken part in a mirror.
    pub fn topics(&self) -> impl Iterator<Item = (TopicId, &TopicMirrorState)> {
        self.topics.iter().map(|(id, state)| (*id, state))
    }

    /// The role of a topic.
    pub fn role(&self, id: TopicId) -> TopicRole {
        self.topic(id).map_or(TopicRole::Writable, |state| state.role)
    }

    /// False if no topic has changed its role since `earlier`. Takes constant time.
    pub fn roles_may_differ(&self, earlier: &Self) -> bool {
        !Arc::ptr_eq(&self.topics, &earlier.topics)
    }

    /// The mirror that controls a topic. A promoted mirror controls none.
    pub fn owner(&self, id: TopicId) -> Option<&Arc<Mirror>> {
        self.unpromoted().find(|mirror| mirror.local_topics().any(|local| local == id))
    }

    /// The mirror that copies the schema registry, which is read-only while there is one.
    pub fn schema_owner(&self) -> Option<&Arc<Mirror>> {
        self.unpromoted().find(|mirror| mirror.spec.schemas)
    }

    /// The mirror that copies users into this cluster.
    pub fn user_owner(&self) -> Option<&Arc<Mirror>> {
        self.unpromoted().find(|mirror| mirror.copies_users)
    }

    /// Checks that clients may change the schema registry.
    ///
    /// # Errors
    /// `Forbidden` while a mirror copies it.
    pub fn check_schemas_writable(&self) -> Result<(), SchemaError> {
        self.schema_owner().map_or(Ok(()), |mirror| {
            let message = format!(
                "the schema registry is read-only, because mirror {:?} copies it from another cluster",
                mirror.name
            );
            Err(SchemaErrorKind::Forbidden.error(message))
        })
    }

    fn unpromoted(&self) -> impl Iterator<Item = &Arc<Mirror>> {
        self.all().filter(|mirror| mirror.state != MirrorState::Promoted)
    }

    /// True if this cluster skipped the serial number of a producer id, so another cluster must have issued it.
    pub fn is_foreign_producer(&self, serial: ProducerId) -> bool {
        self.skipped_producers.contains(&serial.0)
    }

    pub(crate) fn topic_mut(&mut self, id: TopicId) -> &mut TopicMirrorState {
        Arc::make_mut(&mut self.topics).entry(id).or_default()
    }

    pub(crate) fn topic_purged(&mut self, id: TopicId) {
        if self.topics.contains_key(&id) {
            Arc::make_mut(&mut self.topics).remove(&id);
        }
    }

    pub(crate) fn put(&mut self, mirror: Arc<Mirror>) {
        Arc::make_mut(&mut self.mirrors).insert(mirror.name.clone(), mirror);
    }

    /// Splits the registry into snapshot parts. An unused registry has none.
    pub(crate) fn to_parts(&self) -> Vec<MirrorSnapshotPart> {
        let mut parts: Vec<_> = self.all().cloned().map(MirrorSnapshotPart::Mirror).collect();
        let topics = self.topics().map(|(id, state)| (id, state.clone()));
        parts.extend(split_by_size(topics).map(MirrorSnapshotPart::Topics));
        let Range { start, end } = self.skipped_producers;
        parts.extend((end > 0).then_some(MirrorSnapshotPart::SkippedProducers(start, end)));
        for mirror in self.all().filter(|mirror| !mirror.excluded_groups.is_empty()) {
            parts.push(MirrorSnapshotPart::ExcludedGroups(
                mirror.name.clone(),
                mirror.excluded_groups.clone(),
            ));
        }
        let with_users = self.all().filter(|mirror| mirror.copies_users);
        parts.extend(with_users.map(|mirror| MirrorSnapshotPart::CopiesUsers(mirror.name.clone())));
        parts
    }

    pub(crate) fn add_part(&mut self, part: MirrorSnapshotPart) {
        match part {
            MirrorSnapshotPart::Mirror(mirror) => self.put(mirror),
            MirrorSnapshotPart::Topics(topics) => Arc::make_mut(&mut self.topics).extend(topics),
            MirrorSnapshotPart::SkippedProducers(start, end) => self.skipped_producers = start..end,
            MirrorSnapshotPart::CopiesUsers(name) => {
                if let Some(mirror) = Arc::make_mut(&mut self.mirrors).get_mut(&name) {
                    Arc::make_mut(mirror).copies_users = true;
                }
            }
            MirrorSnapshotPart::ExcludedGroups(name, groups) => {
                if let Some(mirror) = Arc::make_mut(&mut self.mirrors).get_mut(&name) {
                    Arc::make_mut(mirror).excluded_groups = groups;
                }
            }
        }
    }
}
