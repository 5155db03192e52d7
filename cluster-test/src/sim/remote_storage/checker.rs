//! The invariants of tiered storage, checked whenever a replica applies an entry or the bucket changes. The first
//! replica that applies an entry defines the partition's committed state. `docs/simulator.md` lists the invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use partition_log::RemoteSegment;
use remote_log::SegmentName;

use crate::sim::fault_trigger_points::FaultTriggerPoint;

/// Text in record values, which must not appear in the objects of an encrypted broker.
pub(in crate::sim) const PLAINTEXT_MARKER: &str = "plaintext";
/// A run proves nothing unless each of these happened.
const REQUIRED_COUNTS: [&str; 4] = ["uploads", "local_deletions", "remote_reads", "removed_objects"];

/// The start offsets and remote segments of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::sim) struct RemoteLogState {
    pub(in crate::sim) log_start: u64,
    pub(in crate::sim) local_start: u64,
    pub(in crate::sim) segments: Vec<SegmentName>,
}

#[derive(Debug, Default)]
struct PartitionHistory {
    /// The highest Raft index that a replica has applied.
    applied: u64,
    /// The state after each entry that changed it, by Raft index.
    states: BTreeMap<u64, RemoteLogState>,
    /// Empty until the first upload is committed.
    partition_dir: String,
    topic_id: String,
}

#[derive(Debug, Default)]
struct UploadAttempt {
    partition_dir: String,
    topic_id: String,
    /// The objects that the broker has sent, and whether each is in the bucket.
    objects: BTreeMap<String, bool>,
}

/// A model of all uploads and all lists of remote segments.
#[derive(Debug, Default)]
pub(in crate::sim) struct RemoteLogChecker {
    /// The first violation.
    pub(in crate::sim) violation: Option<String>,
    /// How often each kind of event happened.
    pub(in crate::sim) counts: BTreeMap<String, u64>,
    /// Partitions by Raft group.
    partitions: BTreeMap<u64, PartitionHistory>,
    uploads: BTreeMap<SegmentName, UploadAttempt>,
    listed: BTreeSet<SegmentName>,
    /// The topics that a client has tried to delete and has not restored.
    deleted_topics: BTreeSet<String>,
}

impl RemoteLogState {
    pub(in crate::sim) fn new(log_start: u64, local_start: u64, segments: &[RemoteSegment]) -> Self {
        Self { log_start, local_start, segments: segments.iter().map(SegmentName::from).collect() }
    }

    pub(in crate::sim) fn remote_end(&self) -> Option<u64> {
        self.segments.last().map(|segment| segment.next.0)
    }

    fn check(&self) -> Result<(), String> {
        let mut end = self.log_start;
        for (position, segment) in self.segments.iter().enumerate() {
            let offsets = segment.base.0..segment.next.0;
            if !offsets.contains(&end) || (position > 0 && offsets.start != end) {
                return Err(format!("remote-contiguous: segment {offsets:?} is listed at offset {end}"));
            }
            end = offsets.end;
        }
        if self.local_start > end {
            return Err(format!("offsets-readable: {end}..{} is neither local nor remote", self.local_start));
        }
        Ok(())
    }
}

impl fmt::Display for RemoteLogState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "log start {}, local start {}, remote end {:?}",
            self.log_start,
            self.local_start,
            self.remote_end()
        )
    }
}

impl RemoteLogChecker {
    pub(in crate::sim) fn count(&mut self, name: &str) {
        *self.counts.entry(name.to_owned()).or_default() += 1;
    }

    /// Returns a kind of event that every run needs and that has not happened.
    pub(in crate::sim) fn find_missing_count(&self) -> Option<&'static str> {
        REQUIRED_COUNTS.into_iter().find(|name| !self.counts.contains_key(*name))
    }

    /// Checks a replica's state after an entry. Returns a trigger point if the committed state has changed.
    pub(in crate::sim) fn on_applied(
        &mut self,
        group: u64,
        index: u64,
        state: &RemoteLogState,
    ) -> Option<FaultTriggerPoint> {
        let history = self.partitions.entry(group).or_default();
        let known =
            history.states.range(..=index).next_back().map(|(_, known)| known.clone()).unwrap_or_default();
        if index <= history.applied {
            // While a replica replays its log, its start offsets can be ahead of the entry.
            let is_retained = |segment: &&SegmentName| segment.next.0 > state.log_start;
            if !known.segments.iter().filter(is_retained).eq(state.segments.iter().filter(is_retained)) {
                self.fail(format!(
                    "remote-identical: group {group} has {state:?} and {known:?} at entry {index}"
                ));
            }
            return None;
        }
        history.applied = index;
        if *state == known {
            return None;
        }
        history.states.insert(index, state.clone());
        if let Some(upload) = state.segments.last().and_then(|segment| self.uploads.get(segment)) {
            history.topic_id.clone_from(&upload.topic_id);
            history.partition_dir.clone_from(&upload.partition_dir);
        }
        if let Err(violation) = state.check() {
            self.fail(format!("{violation} in group {group} after entry {index}"));
        }
        Some(self.on_committed(&known, state))
    }

    fn on_committed(&mut self, before: &RemoteLogState, after: &RemoteLogState) -> FaultTriggerPoint {
        before.segments.iter().for_each(|segment| _ = self.listed.remove(segment));
        self.listed.extend(&after.segments);
        if after.local_start > before.local_start.max(after.log_start) {
            self.count("local_deletions");
        }
        match after.segments.last().filter(|segment| !before.segments.contains(segment)) {
            Some(added) => {
                self.count("uploads");
                self.check_objects_exist(added);
                FaultTriggerPoint::RemoteSegmentAdded
            }
            None => FaultTriggerPoint::StartOffsetMoved,
        }
    }

    fn check_objects_exist(&mut self, segment: &SegmentName) {
        let upload = self.uploads.entry(*segment).or_default();
        let has_index = upload.objects.keys().any(|name| name.ends_with("/index"));
        let missing = upload.objects.iter().find(|(_, exists)| !**exists).map(|(name, _)| name.clone());
        if let Some(name) = missing.or_else(|| (!has_index).then(|| format!("the index of {segment}")))
            && !self.deleted_topics.contains(&upload.topic_id)
        {
            self.fail(format!("listed-objects-exist: the bucket lacks {name}"));
        }
    }

    fn fail(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    /// Records that a broker is sending an object.
    pub(super) fn on_put(&mut self, name: &str, content: &[u8], is_encrypted: bool) {
        let Some((topic_id, segment)) = parse_object_name(name) else { return };
        let upload = self.uploads.entry(segment).or_default();
        upload.topic_id = topic_id.to_owned();
        upload.partition_dir = name.rsplitn(3, '/').last().unwrap_or_default().to_owned();
        upload.objects.entry(name.to_owned()).or_default();
        let has_marker =
            content.windows(PLAINTEXT_MARKER.len()).any(|bytes| bytes == PLAINTEXT_MARKER.as_bytes());
        match (is_encrypted, has_marker) {
            (true, true) => self.fail(format!("objects-encrypted: {name} holds plaintext")),
            (true, false) => self.count("encrypted_objects"),
            (false, true) => self.count("plaintext_objects"),
            (false, false) => {}
        }
    }

    pub(super) fn on_stored(&mut self, name: &str) {
        self.set_exists(name, true);
    }

    pub(super) fn on_removed(&mut self, name: &str) {
        let Some(segment) = self.set_exists(name, false) else { return };
        self.count("removed_objects");
        if self.listed.contains(&segment) {
            self.check_objects_exist(&segment);
        }
    }

    fn set_exists(&mut self, name: &str, exists: bool) -> Option<SegmentName> {
        let (_, segment) = parse_object_name(name)?;
        self.uploads.get_mut(&segment)?.objects.insert(name.to_owned(), exists);
        Some(segment)
    }

    pub(super) fn on_read(&mut self, name: &str) {
        if parse_object_name(name).is_some() {
            self.count("remote_reads");
        }
    }

    /// Returns true for the markers and keys, and for the objects that an existing topic lists or may keep.
    pub(super) fn is_needed(&self, name: &str) -> bool {
        match parse_object_name(name) {
            Some((topic_id, segment)) => {
                (self.listed.contains(&segment) || self.is_unexpired_duplicate(&segment))
                    && !self.deleted_topics.contains(topic_id)
            }
            None if name.contains("/descriptions/") => {
                !self.deleted_topics.iter().any(|id| name.contains(id))
            }
            None => ["/marker-", "/process-marker-", "/directory-markers/", "/keys/"]
                .iter()
                .any(|part| name.contains(part)),
        }
    }

    /// A leader keeps another leader's complete upload until its records expire.
    fn is_unexpired_duplicate(&self, segment: &SegmentName) -> bool {
        let Some(upload) = self.uploads.get(segment) else { return false };
        let history = self.partitions.values().find(|history| history.partition_dir == upload.partition_dir);
        let state = history.and_then(|history| history.states.values().next_back());
        upload.objects.get(&segment.index_object(&upload.partition_dir)) == Some(&true)
            && state.is_some_and(|state| state.log_start < segment.next.0)
    }

    /// From now on, requires only that the segments which this topic lists now are never removed.
    pub(in crate::sim) fn protect_only(&mut self, topic_id: &str) {
        self.listed = self.committed_state(topic_id).unwrap_or_default().segments.into_iter().collect();
    }

    /// Returns the committed state of a topic with one partition, or `None` before its first upload.
    pub(in crate::sim) fn committed_state(&self, topic_id: &str) -> Option<RemoteLogState> {
        let history = self.partitions.values().find(|history| history.topic_id == topic_id)?;
        history.states.values().next_back().cloned()
    }

    /// Allows the removal of a topic's objects and replicas, and requires it by the end of the run.
    pub(in crate::sim) fn on_topic_deleting(&mut self, topic_id: &str) {
        self.deleted_topics.insert(topic_id.to_owned());
    }

    /// Checks that a restored topic has lost no object.
    pub(in crate::sim) fn on_topic_restored(&mut self, topic_id: &str) {
        self.deleted_topics.remove(topic_id);
        for segment in self.committed_state(topic_id).unwrap_or_default().segments {
            self.check_objects_exist(&segment);
        }
    }

    pub(in crate::sim) fn is_group_deleted(&self, group: u64) -> bool {
        self.partitions.get(&group).is_some_and(|history| self.deleted_topics.contains(&history.topic_id))
    }
}

/// Extracts the topic ID and the segment from `CLUSTER/TOPIC/PARTITION/SEGMENT/OBJECT`.
fn parse_object_name(name: &str) -> Option<(&str, SegmentName)> {
    let mut parts = name.rsplit('/');
    let segment = SegmentName::parse(parts.nth(1)?)?;
    Some((parts.nth(1)?, segment))
}

#[cfg(test)]
mod tests {
    use wire::ids::Offset;

    use super::*;

    fn state(log_start: u64, local_start: u64, ranges: &[(u64, u64)]) -> RemoteLogState {
        let name =
            |&(base, next): &(u64, u64)| SegmentName { base: Offset(base), next: Offset(next), upload_id: 1 };
        RemoteLogState { log_start, local_start, segments: ranges.iter().map(name).collect() }
    }

    /// Commits the segment 0..5 in entry 1, runs `action` with its index object, and returns the violated invariant.
    fn violated_by(action: impl FnOnce(&mut RemoteLogChecker, &str)) -> String {
        let (mut checker, state) = (RemoteLogChecker::default(), state(0, 5, &[(0, 5)]));
        let index = format!("cluster/topic/0/{}/index", state.segments[0]);
        checker.on_put(&index, b"ciphertext", true);
        checker.on_stored(&index);
        assert!(!checker.is_needed(&index));
        checker.on_applied(1, 1, &state);
        assert!(checker.is_needed(&index));
        assert_eq!((&checker.violation, checker.find_missing_count()), (&None, Some("remote_reads")));
        action(&mut checker, &index);
        checker.violation.unwrap_or_default().split(':').next().unwrap().to_owned()
    }

    #[test]
    fn wrong_states_are_reported_by_name() {
        for (index, state, expected) in [
            (2, state(3, 5, &[(0, 5)]), ""),
            (2, state(0, 6, &[(0, 5)]), "offsets-readable"),
            (2, state(0, 5, &[]), "offsets-readable"),
            (2, state(0, 5, &[(0, 5), (4, 9)]), "remote-contiguous"),
            (2, state(0, 5, &[(0, 5), (6, 9)]), "remote-contiguous"),
            (2, state(0, 5, &[(0, 5), (5, 9)]), "listed-objects-exist"),
            (1, state(0, 5, &[]), "remote-identical"),
        ] {
            assert_eq!(
                violated_by(|checker, _| _ = checker.on_applied(1, index, &state)),
                expected,
                "{state:?}"
            );
        }
    }

    #[test]
    fn wrong_objects_are_reported_by_name() {
        assert_eq!(violated_by(|checker, index| checker.on_removed(index)), "listed-objects-exist");
        assert_eq!(
            violated_by(|checker, index| checker.on_put(index, b"a plaintext", true)),
            "objects-encrypted"
        );
        let restore_after_removal = |checker: &mut RemoteLogChecker, index: &str| {
            checker.on_topic_deleting("topic");
            checker.on_removed(index);
            assert!(checker.violation.is_none() && checker.is_group_deleted(1) && !checker.is_needed(index));
            checker.on_topic_restored("topic");
        };
        assert_eq!(violated_by(restore_after_removal), "listed-objects-exist");
    }
}
