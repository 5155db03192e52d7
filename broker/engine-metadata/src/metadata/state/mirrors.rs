//! Applies the commands that create and change the mirrors of this cluster.
//!
//! **Invariant:** a switchover attempt is either promoted or cancelled, never both. The source releases its
//! seal only for a cancelled attempt, so the two clusters never both accept writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use wire::ids::{GroupId, ProducerId, TopicId, TopicIdPartition};
use wire::limits::TOPIC_NAME_LEN_MAX;

use super::MetadataState;
use super::topic_roles::conflict;
use crate::metadata::claim::ClaimKind;
use crate::metadata::command::CommandReply;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::mirror::{
    CopyCheckpoint, MIRROR_TOPICS_MAX, MIRRORS_MAX, Mirror, MirrorChange, MirrorCommand, MirrorError,
    MirrorId, MirrorSpec, MirrorState, MirrorTopic, MirrorTopicState, NewCopy, SourceCredentials,
    TopicOrigin, TopicRole,
};
use crate::metadata::topic::attributes::TopicAttributes;
use crate::schema::SchemaCommand;

/// Number of schema ids that a failover skips, because the source may have assigned them.
const FAILOVER_SKIPPED_SCHEMA_IDS: u32 = 10_000;
/// Maximum length of a stored reason, in characters.
const REASON_CHARS_MAX: usize = 300;
/// When a cluster creates its first mirror, its next producer id jumps to a point in this range that is
/// derived from the cluster id. The range ends well below 2^40, above which ids cannot be tagged with their
/// user.
const PRODUCER_ID_BASES: std::ops::Range<u64> = 1 << 32..1 << 39;

type MirrorResult = Result<(), MetadataCommandError>;

impl MetadataState {
    pub(super) fn apply_mirror_command(
        &mut self,
        command: &MirrorCommand,
        time_ms: i64,
    ) -> Result<CommandReply, MetadataCommandError> {
        // These commands have several steps, and a rejected command must change nothing.
        let before = self.clone();
        let result = match command {
            MirrorCommand::Create { mirror, failback } => self.create_mirror(mirror, failback, time_ms),
            MirrorCommand::CreateWithUsers(mirror, failback) => self
                .create_mirror(mirror, failback, time_ms)
                .and_then(|()| self.change_mirror(mirror.id, &MirrorChange::CopyUsers(true), time_ms)),
            MirrorCommand::Change(id, change) => self.change_mirror(*id, change, time_ms),
            MirrorCommand::Seal(token, topics) => self.seal_for_switchover(*token, topics, time_ms),
            MirrorCommand::Unseal(token, topics) => {
                self.unseal(*token, topics);
                Ok(())
            }
            MirrorCommand::Release(topics) => self.release_topics(topics),
        };
        result.map(|()| CommandReply::Done).inspect_err(|_| *self = before)
    }

    fn create_mirror(&mut self, mirror: &Mirror, failback: &[TopicId], time_ms: i64) -> MirrorResult {
        let mirrors = &self.image.mirrors;
        match mirrors.get(&mirror.name) {
            Some(existing) if existing.id == mirror.id => return Ok(()),
            Some(_) => {
                return Err(conflict(
                    format!("mirror {:?} already exists", mirror.name),
                    "choose another name",
                ));
            }
            None => {}
        }
        if mirrors.all().count() >= MIRRORS_MAX {
            let message = format!("a cluster can have at most {MIRRORS_MAX} mirrors");
            return Err(conflict(message, "delete a mirror that is no longer needed"));
        }
        if let Some(other) = mirrors.schema_owner().filter(|_| mirror.spec.schemas) {
            let message = format!("mirror {:?} already copies a schema registry", other.name);
            return Err(conflict(message, "create this mirror without schemas"));
        }
        let mut mirror = mirror.clone();
        for id in failback {
            let name = self.live_topic(*id)?.name.clone();
            self.check_unowned(*id, &name)?;
            self.image.mirrors.topic_mut(*id).seal = None;
            put_topic(&mut mirror, &name, Some(*id), MirrorTopicState::Failback)?;
        }
        self.seal(failback, time_ms)?;
        self.move_producer_ids();
        self.image.mirrors.put(Arc::new(mirror));
        Ok(())
    }

    fn set_copies_users(&self, mirror: &mut Mirror, copies: bool) -> MirrorResult {
        if let Some(other) = self.image.mirrors.user_owner().filter(|other| copies && other.id != mirror.id) {
            let message = format!("mirror {:?} already copies users", other.name);
            return Err(conflict(message, "copy users with only one mirror"));
        }
        mirror.copies_users = copies;
        Ok(())
    }

    /// Every cluster counts producer ids from 1. After this jump, a producer that fails over without restarting
    /// is rejected instead of being mistaken for a local one.
    fn move_producer_ids(&mut self) {
        let (next, bases) = (self.image.next_producer.0, PRODUCER_ID_BASES);
        if self.image.mirrors.skipped_producers.end == 0 && next < bases.start {
            let base = bases.start + self.image.cluster_id.as_u64_pair().1 % (bases.end - bases.start);
            (self.image.mirrors.skipped_producers, self.image.next_producer) = (next..base, ProducerId(base));
        }
    }

    fn change_mirror(&mut self, id: MirrorId, change: &MirrorChange, time_ms: i64) -> MirrorResult {
        let found = self.image.mirrors.by_id(id).ok_or(MetadataCommandError::Mirror(MirrorError::Unknown))?;
        let mut mirror = Mirror::clone(found);
        match (change, mirror.state) {
            (MirrorChange::Delete { delete_topics }, _) => {
                return self.delete_mirror(&mirror, *delete_topics, time_ms);
            }
            (MirrorChange::Failover | MirrorChange::Promote { .. }, MirrorState::Promoted) => return Ok(()),
            (_, MirrorState::Promoted)
            | (
                MirrorChange::Update(_) | MirrorChange::SetPaused(_) | MirrorChange::Resync(_),
                MirrorState::Switching { .. },
            ) => return Err(wrong_state(&mirror)),
            (MirrorChange::AddTopic(copy), _) => self.add_copy(&mut mirror, copy)?,
            (MirrorChange::StopTopic { name, local, reason }, _) => {
                stop_topic(&mut mirror, name, *local, reason, self.image.feature_level)?
            }
            (MirrorChange::RemoveTopic(name), _) => self.remove_copy(&mut mirror, name, time_ms)?,
            (MirrorChange::AdoptTopic { name, origin }, _) => self.adopt_topic(&mut mirror, name, origin),
            (MirrorChange::Checkpoint(checkpoints), _) => self.advance_checkpoints(&mut mirror, checkpoints),
            (MirrorChange::SetQueues(queues), _) => mirror.queues.clone_from(queues),
            (MirrorChange::ExcludeGroups(groups), _) => {
                mirror.queues.retain(|name, _| !groups.contains(name));
                mirror.excluded_groups.clone_from(groups);
            }
            (MirrorChange::CopyUsers(copies), _) => self.set_copies_users(&mut mirror, *copies)?,
            (MirrorChange::Update(spec), _) => self.update_spec(&mut mirror, spec),
            (MirrorChange::SetPaused(true), _) => mirror.state = MirrorState::Paused,
            (MirrorChange::SetPaused(false), _) => mirror.state = MirrorState::Active,
            (MirrorChange::Resync(names), _) => request_resync(&mut mirror, names)?,
            (MirrorChange::BeginSwitchover { .. }, MirrorState::Switching { .. }) => {}
            (MirrorChange::BeginSwitchover { force }, MirrorState::Active) => {
                check_all_copying(&mirror)?;
                mirror.state = MirrorState::Switching { attempt: self.image.version, force: *force };
                // The new attempt takes over the seal of a cancelled one.
                (mirror.pending_unseal, mirror.switchover_error) = (None, None);
            }
            (MirrorChange::CancelSwitchover { attempt, reason }, state) => {
                if matches!(state, MirrorState::Switching { attempt: current, .. } if current == *attempt) {
                    mirror.cancel_switchover(truncate(reason));
                }
            }
            (MirrorChange::FinishUnseal { attempt }, _) => {
                mirror.pending_unseal = mirror.pending_unseal.filter(|pending| pending != attempt);
            }
            (MirrorChange::Promote { attempt, topics }, MirrorState::Switching { attempt: current, .. })
                if *attempt == current =>
            {
                check_all_copying(&mirror)?;
                if mirror.local_topics().collect::<BTreeSet<_>>() != topics.iter().copied().collect() {
                    let message = "the mirror's topics changed during the switchover".to_owned();
                    return Err(conflict(message, "repeat the switchover"));
                }
                self.promote(&mut mirror);
            }
            (MirrorChange::Failover, _) => self.fail_over(&mut mirror)?,
            (MirrorChange::BeginSwitchover { .. } | MirrorChange::Promote { .. }, _) => {
                return Err(wrong_state(&mirror));
            }
        }
        self.image.mirrors.put(Arc::new(mirror));
        Ok(())
    }

    fn add_copy(&mut self, mirror: &mut Mirror, copy: &NewCopy) -> MirrorResult {
        let NewCopy { topic, tagged_fields, origin, replace } = copy;
        let entry = mirror.topics.get(&topic.name);
        if entry.is_some_and(|entry| entry.local == Some(topic.id)) {
            return Ok(());
        }
        let may_replace = entry.is_some_and(|entry| {
            matches!(entry.state, MirrorTopicState::Resync | MirrorTopicState::Failback)
        });
        if !mirror.spec.covers(&topic.name) || *replace && !may_replace {
            let message = format!("mirror {:?} does not need a new copy of {:?}", mirror.name, topic.name);
            return Err(conflict(message, "check the status of the mirror"));
        }
        if let Some(old) = self.image.topic(&topic.name).map(|old| old.id).filter(|_| *replace) {
            if entry.and_then(|entry| entry.local) != Some(old) {
                self.check_unowned(old, &topic.name)?;
            }
            self.rename_diverged(old, &topic.name, topic.time_ms)?;
        }
        self.change_topic_and_notify(topic.id, Some(topic.time_ms), |state| {
            state.create_copy_topic(topic, TopicAttributes::from_fields(tagged_fields.clone()), &[])
        })?;
        self.set_role(topic.id, TopicRole::Copy);
        let state = self.image.mirrors.topic_mut(topic.id);
        (state.origin, state.initial_partitions) = (Some(origin.clone()), topic.partitions);
        put_topic(mirror, &topic.name, Some(topic.id), MirrorTopicState::Copying)
    }

    fn remove_copy(&mut self, mirror: &mut Mirror, name: &str, time_ms: i64) -> MirrorResult {
        if mirror.topics.get(name).is_some_and(|entry| entry.state == MirrorTopicState::Resync)
            && let Some(id) = mirror.topics.remove(name).and_then(|entry| entry.local)
        {
            self.rename_diverged(id, name, time_ms)?;
            self.remove_claim_if_deleted(&ClaimKind::Topic.named(name));
        }
        Ok(())
    }

    /// Renames a topic, for example to `orders.diverged-20261222T1015`, and detaches it. To consumer groups,
    /// this is a deletion followed by a restore under the new name.
    fn rename_diverged(&mut self, id: TopicId, name: &str, time_ms: i64) -> MirrorResult {
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(u64::try_from(time_ms).unwrap_or(0));
        let time = humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "");
        let suffix = format!(".diverged-{}", time.get(..13).unwrap_or_default());
        let with_suffix = |suffix: String| {
            format!("{}{suffix}", name.get(..TOPIC_NAME_LEN_MAX - suffix.len()).unwrap_or(name))
        };
        let mut new_name = with_suffix(suffix.clone());
        let mut number = 1;
        while self.image.topic(&new_name).is_some() {
            number += 1;
            new_name = with_suffix(format!("{suffix}-{number}"));
        }
        self.set_role(id, TopicRole::Detached);
        self.change_topic_and_notify(id, Some(time_ms), |state| {
            state.topic_mut(id)?.deleted_ms = Some(time_ms);
            Arc::make_mut(&mut state.image.names).remove(name);
            Ok(CommandReply::Done)
        })?;
        self.change_topic_and_notify(id, Some(time_ms), |state| state.undelete_topic(id, Some(&new_name)))
            .map(drop)
    }

    fn adopt_topic(&mut self, mirror: &mut Mirror, name: &str, origin: &TopicOrigin) {
        if let Some(entry) = mirror.topics.get_mut(name)
            && let (Some(id), MirrorTopicState::Failback) = (entry.local, &entry.state)
        {
            entry.state = MirrorTopicState::Copying;
            self.set_role(id, TopicRole::Copy);
            self.image.mirrors.topic_mut(id).origin = Some(origin.clone());
        }
    }

    fn advance_checkpoints(&self, mirror: &mut Mirror, checkpoints: &[(TopicIdPartition, CopyCheckpoint)]) {
        for (id, new) in checkpoints {
            let entry = self.image.topic_by_id(id.topic).and_then(|topic| mirror.topics.get_mut(&topic.name));
            if let Some(entry) = entry.filter(|entry| entry.local == Some(id.topic)) {
                let stored = entry.checkpoints.entry(id.partition).or_default();
                stored.caught_up_ms = stored.caught_up_ms.max(new.caught_up_ms);
                stored.tombstone_end = stored.tombstone_end.max(new.tombstone_end);
            }
        }
    }

    fn update_spec(&mut self, mirror: &mut Mirror, spec: &MirrorSpec) {
        for (_, removed) in mirror.topics.extract_if(.., |name, _| !spec.covers(name)) {
            if let Some(id) = removed.local {
                self.set_role(id, TopicRole::Detached);
            }
        }
        mirror.spec = spec.clone();
    }

    fn fail_over(&mut self, mirror: &mut Mirror) -> MirrorResult {
        if mirror.spec.schemas {
            let last_id = self.image.schemas.last_id().saturating_add(FAILOVER_SKIPPED_SCHEMA_IDS);
            self.apply_schema_command(self.image.version, &SchemaCommand::ReserveIds(last_id))?;
        }
        if self.image.feature_level >= feature_level::MIRROR_STOP_HISTORY {
            for entry in mirror.topics.values_mut().filter(|entry| entry.state == MirrorTopicState::Copying) {
                let reason = "after a failover, the source cluster may have records that were not copied";
                entry.state = MirrorTopicState::Stopped(reason.to_owned());
            }
        }
        self.promote(mirror);
        Ok(())
    }

    fn promote(&mut self, mirror: &mut Mirror) {
        let topics: Vec<TopicId> = mirror.local_topics().collect();
        topics.iter().for_each(|id| self.set_role(*id, TopicRole::Writable));
        self.resume_sealed_queues(&topics, |name| mirror.queues.contains_key(&name.0));
        for (name, _) in mirror.queues.iter().filter(|(_, resumes)| **resumes) {
            self.set_queue_pause(&GroupId(name.clone()), None);
        }
        (mirror.state, mirror.pending_unseal, mirror.switchover_error) = (MirrorState::Promoted, None, None);
        // A promoted mirror never connects again.
        mirror.spec.source.credentials = SourceCredentials::None;
    }

    fn delete_mirror(&mut self, mirror: &Mirror, delete_topics: bool, time_ms: i64) -> MirrorResult {
        match (mirror.state, delete_topics) {
            (MirrorState::Promoted, false) => {}
            (MirrorState::Promoted, true) => {
                let message = format!(
                    "mirror {:?} has been promoted by a switchover or failover, so its topics are writable \
                     and may be in use",
                    mirror.name
                );
                return Err(conflict(
                    message,
                    "delete the mirror without its topics, then delete each topic that you do not need",
                ));
            }
            (MirrorState::Switching { .. }, _) => return Err(wrong_state(mirror)),
            (_, false) if mirror.local_topics().next().is_some() => {
                let message = format!(
                    "mirror {:?} has not been promoted by a switchover or failover, so its topics are still \
                     read-only copies",
                    mirror.name
                );
                let hint = "switch over or fail over first, or delete the mirror together with its topics";
                return Err(conflict(message, hint));
            }
            _ => {
                for id in mirror.local_topics() {
                    // The old topic of a failback is not a copy, and may hold the only copy of its records.
                    let is_copy = self.image.mirrors.role(id) == TopicRole::Copy;
                    self.set_role(id, TopicRole::Detached);
                    if is_copy {
                        self.change_topic_and_notify(id, Some(time_ms), |state| {
                            state.delete_topic(id, time_ms)
                        })?;
                    }
                }
            }
        }
        Arc::make_mut(&mut self.image.mirrors.mirrors).remove(&mirror.name);
        Ok(())
    }
}

fn put_topic(
    mirror: &mut Mirror,
    name: &str,
    local: Option<TopicId>,
    state: MirrorTopicState,
) -> MirrorResult {
    mirror.topics.insert(name.to_owned(), MirrorTopic { local, state, checkpoints: BTreeMap::new() });
    if mirror.topics.len() > MIRROR_TOPICS_MAX {
        let message = format!("a mirror can have at most {MIRROR_TOPICS_MAX} topics");
        return Err(conflict(message, "divide the topics among several mirrors"));
    }
    Ok(())
}

fn stop_topic(
    mirror: &mut Mirror,
    name: &str,
    local: Option<TopicId>,
    reason: &str,
    level: u32,
) -> MirrorResult {
    if !mirror.spec.covers(name) || mirror.topics.get(name).and_then(|entry| entry.local) != local {
        return Ok(());
    }
    mirror.cancel_switchover(truncate(&format!("mirroring of topic {name:?} stopped: {reason}")));
    let state = MirrorTopicState::Stopped(truncate(reason));
    if let Some(entry) = mirror.topics.get_mut(name).filter(|_| level >= feature_level::MIRROR_STOP_HISTORY) {
        // The lag time keeps growing from the checkpoints.
        entry.state = state;
        return Ok(());
    }
    put_topic(mirror, name, local, state)
}

fn request_resync(mirror: &mut Mirror, names: &[String]) -> MirrorResult {
    for name in names {
        match mirror.topics.get_mut(name).map(|entry| &mut entry.state) {
            Some(state @ (MirrorTopicState::Stopped(_) | MirrorTopicState::Resync)) => {
                *state = MirrorTopicState::Resync;
            }
            _ => {
                let message =
                    format!("mirror {:?} has no topic {name:?} in the state \"stopped\"", mirror.name);
                return Err(conflict(message, "check the status of the mirror"));
            }
        }
    }
    Ok(())
}

fn check_all_copying(mirror: &Mirror) -> MirrorResult {
    let Some((name, entry)) =
        mirror.topics.iter().find(|(_, entry)| entry.state != MirrorTopicState::Copying)
    else {
        return Ok(());
    };
    Err(match &entry.state {
        MirrorTopicState::Stopped(reason) => conflict(
            format!("mirroring of topic {name:?} has stopped: {reason}"),
            "resync the topic (copy it again), or remove it from the mirror",
        ),
        _ => conflict(
            format!("topic {name:?} is not being copied yet"),
            "retry when the topic's state is \"mirroring\"",
        ),
    })
}

fn wrong_state(mirror: &Mirror) -> MetadataCommandError {
    let hint = match mirror.state {
        MirrorState::Active => "start a new switchover",
        MirrorState::Paused => "resume the mirror first",
        MirrorState::Switching { .. } => "wait for the switchover, or cancel it",
        MirrorState::Promoted => {
            "after a switchover or failover, a mirror can only be deleted; to fail back, create a mirror of \
             this cluster in the original cluster"
        }
    };
    conflict(format!("mirror {:?} is {}", mirror.name, mirror.state.name()), hint)
}

fn truncate(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}
