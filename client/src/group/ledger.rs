//! Tracks the returned, processed and committed offsets of a group member's partitions. The lock is held only
//! briefly.

use std::collections::BTreeMap;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use crate::sync::Mutex;

/// The member ID and epoch that fence a commit. They are the values under which the application received the
/// records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fence {
    pub(super) member: String,
    pub(super) epoch: u64,
}

/// One offset to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommit {
    /// The partition.
    pub at: TopicPartition,
    /// The offset of the next record to read: the last processed offset plus one.
    pub offset: u64,
    /// Up to 4,096 bytes of application metadata, stored with the offset.
    pub metadata: String,
}

/// The tracked offsets of one partition that the member owns.
#[derive(Debug, Clone, Default)]
struct Place {
    /// Offset after the last record that `poll` returned. Nothing beyond it may be committed.
    returned: Option<u64>,
    /// Offset after the last processed record.
    done: Option<u64>,
    committed: Option<u64>,
    /// The ID of the pending release, if any. Such a partition is no longer read, and its final commit is in
    /// progress.
    departing: Option<u64>,
}

#[derive(Debug, Default)]
struct State {
    fence: Option<Fence>,
    places: BTreeMap<TopicPartition, Place>,
    departures: u64,
}

/// Partitions that are released to the group once their processed records have been committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Departure {
    number: u64,
    partitions: Vec<TopicPartition>,
}

/// Offsets to commit under one member ID and epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fenced {
    pub(super) fence: Fence,
    pub(super) offsets: Vec<OffsetCommit>,
}

#[derive(Debug, Default)]
pub(super) struct Ledger(Mutex<State>);

impl Ledger {
    /// Starts tracking a partition at its committed offset.
    pub(super) fn begin(&self, at: &TopicPartition, committed: Option<u64>) {
        let place = Place { returned: committed, committed, ..Place::default() };
        self.0.lock().places.insert(at.clone(), place);
    }

    /// Stops tracking a partition that the member no longer owns.
    pub(super) fn end(&self, at: &TopicPartition) {
        self.0.lock().places.remove(at);
    }

    /// Marks partitions for release and returns their processed but uncommitted offsets. Call
    /// [`finish_release`](Self::finish_release) after the final commit.
    pub(super) fn depart(&self, mut partitions: Vec<TopicPartition>) -> (Departure, Option<Fenced>) {
        partitions.sort_unstable();
        let mut state = self.0.lock();
        let due = state.collect(|at, place| place.done.filter(|_| partitions.binary_search(at).is_ok()));
        state.departures += 1;
        let number = state.departures;
        for at in &partitions {
            if let Some(place) = state.places.get_mut(at) {
                place.departing = Some(number);
            }
        }
        (Departure { number, partitions }, due)
    }

    /// Completes a release after its final commit, whether or not the commit succeeded. Returns the released
    /// partitions, excluding any that were reassigned to this member or lost in the meantime.
    pub(super) fn departed(&self, departure: Departure) -> Vec<TopicPartition> {
        let Departure { number, mut partitions } = departure;
        let mut state = self.0.lock();
        partitions.retain(|at| state.places.get(at).is_some_and(|place| place.departing == Some(number)));
        for at in &partitions {
            state.places.remove(at);
        }
        partitions
    }

    /// Cancels the pending release of a partition. Returns false if the partition is no longer tracked.
    pub(super) fn stay(&self, at: &TopicPartition) -> bool {
        self.0.lock().places.get_mut(at).is_some_and(|place| {
            place.departing = None;
            true
        })
    }

    /// Returns true if the partition is tracked.
    pub(super) fn has(&self, at: &TopicPartition) -> bool {
        self.0.lock().places.contains_key(at)
    }

    /// Returns true if the partition is tracked and has no pending release.
    pub(super) fn stays(&self, at: &TopicPartition) -> bool {
        self.0.lock().places.get(at).is_some_and(|place| place.departing.is_none())
    }

    /// Sets the fence for later commits. `None` means that the consumer is not a member, and clears all
    /// partitions.
    pub(super) fn set_fence(&self, fence: Option<Fence>) {
        let mut state = self.0.lock();
        if fence.is_none() {
            state.places.clear();
        }
        state.fence = fence;
    }

    /// Records that the application has received all records before `offset`. After a seek, the offset can be
    /// lower than before, or `None` if it is not resolved yet.
    pub(super) fn returned(&self, at: &TopicPartition, offset: Option<u64>) {
        if let Some(place) = self.0.lock().places.get_mut(at) {
            place.returned = offset;
        }
    }

    /// Advances a partition to `offset` across a range with no records for the application (aborted, deleted
    /// or filtered out). The range begins at the returned offset, or at `start` if there is none. It counts
    /// as processed only if everything before it is processed.
    pub(super) fn pass(&self, at: &TopicPartition, (start, offset): (Option<u64>, u64)) {
        if let Some(place) = self.0.lock().places.get_mut(at)
            && place.returned.or(start).is_some_and(|returned| returned < offset)
        {
            if place.done.or(place.committed) == place.returned {
                place.done = Some(offset);
            }
            place.returned = Some(offset);
        }
    }

    /// Marks the returned records of these partitions as processed.
    pub(super) fn done(&self, partitions: impl IntoIterator<Item = TopicPartition>) {
        let mut state = self.0.lock();
        for at in partitions {
            if let Some(place) = state.places.get_mut(&at) {
                // After a seek to an unresolved position, keep the previous processed offset.
                place.done = place.returned.or(place.done);
            }
        }
    }

    /// The offset of the next record that the application will receive from a partition, if known.
    pub(super) fn reached(&self, at: &TopicPartition) -> Option<u64> {
        self.0.lock().places.get(at)?.returned
    }

    /// Offsets that are processed but not committed.
    pub(super) fn due(&self) -> Option<Fenced> {
        self.0.lock().collect(|_, place| place.done)
    }

    /// Offsets that were returned but not committed.
    pub(super) fn due_returned(&self) -> Option<Fenced> {
        self.0.lock().collect(|_, place| place.returned)
    }

    /// The fence for new commits; `None` if the consumer is not a member.
    pub(super) fn fence(&self) -> Option<Fence> {
        self.0.lock().fence.clone()
    }

    /// Validates offsets chosen by the application. Returns the offsets that can be committed, and the first
    /// error among the rest.
    ///
    /// The error is `NotOwner` if the partition is not assigned. It is `StaleGeneration` if `poll` has not
    /// reached the offset since the partition was assigned, which means that the offset predates an offset
    /// reset or another member's ownership.
    pub(super) fn check(&self, offsets: Vec<OffsetCommit>) -> (Option<Fenced>, Option<ApiError>) {
        let state = self.0.lock();
        let mut refused = None;
        let mut taken = Vec::new();
        for commit in offsets {
            match state.refusal(&commit) {
                None => taken.push(commit),
                Some(error) => refused = refused.or(Some(error)),
            }
        }
        let fence = state.fence.clone().filter(|_| !taken.is_empty());
        (fence.map(|fence| Fenced { fence, offsets: taken }), refused)
    }

    /// The committed offset of a partition that the member owns.
    pub(super) fn committed_of(&self, at: &TopicPartition) -> Option<u64> {
        self.0.lock().places.get(at)?.committed
    }

    /// Records that an offset was committed.
    pub(super) fn committed(&self, fence: &Fence, at: &TopicPartition, offset: u64) {
        let mut state = self.0.lock();
        if state.fence.as_ref().is_none_or(|now| now.member != fence.member) {
            return;
        }
        if let Some(place) = state.places.get_mut(at) {
            place.committed = place.committed.max(Some(offset));
        }
    }
}

impl State {
    fn refusal(&self, commit: &OffsetCommit) -> Option<ApiError> {
        let owned = self.places.get(&commit.at).filter(|place| place.departing.is_none());
        let Some(place) = owned.filter(|_| self.fence.is_some()) else {
            let message = format!("{} is not assigned to this consumer", commit.at);
            return Some(ApiError::new(ErrorCode::NotOwner, message));
        };
        place.returned.is_none_or(|returned| commit.offset > returned).then(|| {
            let message = format!(
                "offset {} of {} has not been read since the partition was assigned",
                commit.offset, commit.at
            );
            ApiError::new(ErrorCode::StaleGeneration, message)
        })
    }

    fn collect(&self, reached: impl Fn(&TopicPartition, &Place) -> Option<u64>) -> Option<Fenced> {
        let places = self.places.iter().filter(|(_, place)| place.departing.is_none());
        let due = places.filter_map(|(at, place)| {
            let offset =
                reached(at, place).filter(|offset| place.committed.is_none_or(|known| known < *offset))?;
            Some(OffsetCommit { at: at.clone(), offset, metadata: String::new() })
        });
        let offsets: Vec<OffsetCommit> = due.collect();
        let fence = self.fence.clone().filter(|_| !offsets.is_empty())?;
        Some(Fenced { fence, offsets })
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;

    fn at(n: u32) -> TopicPartition {
        TopicPartition { topic: "t".into(), partition: PartitionIndex(n) }
    }

    fn fence(epoch: u64) -> Fence {
        Fence { member: "m".into(), epoch }
    }

    fn offsets(fenced: Option<Fenced>) -> Vec<(u32, u64)> {
        let offsets = fenced.map(|fenced| fenced.offsets).unwrap_or_default();
        offsets.into_iter().map(|commit| (commit.at.partition.0, commit.offset)).collect()
    }

    #[test]
    fn only_what_is_done_and_new_is_due() {
        let ledger = Ledger::default();
        ledger.set_fence(Some(fence(1)));
        ledger.begin(&at(0), Some(5));
        ledger.begin(&at(1), None);
        ledger.done([at(0), at(1)]);
        assert_eq!(ledger.due(), None, "nothing was read");
        ledger.returned(&at(0), Some(9));
        ledger.returned(&at(1), Some(2));
        assert_eq!(ledger.due(), None, "the records were returned but not processed");
        assert_eq!(offsets(ledger.due_returned()), [(0, 9), (1, 2)]);
        ledger.done([at(0), at(1)]);
        ledger.returned(&at(0), Some(12));
        assert_eq!(offsets(ledger.due()), [(0, 9), (1, 2)]);
        ledger.committed(&fence(1), &at(0), 9);
        assert_eq!(offsets(ledger.due()), [(1, 2)]);
        ledger.end(&at(1));
        assert_eq!(ledger.due(), None);
        // Re-reading records after a backward seek must not commit a lower offset.
        ledger.returned(&at(0), Some(3));
        ledger.done([at(0)]);
        assert_eq!(ledger.due(), None);
    }

    #[test]
    fn what_is_passed_over_is_done_once_all_before_it_is() {
        let ledger = Ledger::default();
        ledger.set_fence(Some(fence(1)));
        ledger.begin(&at(0), None);
        ledger.begin(&at(1), Some(5));
        ledger.pass(&at(0), (Some(3), 3));
        assert_eq!(ledger.due(), None, "the position has not advanced");
        ledger.pass(&at(0), (Some(3), 8));
        ledger.returned(&at(1), Some(6));
        ledger.pass(&at(1), (Some(5), 9));
        assert_eq!(offsets(ledger.due()), [(0, 8)], "partition 1 still has an unprocessed record");
        ledger.done([at(1)]);
        assert_eq!(offsets(ledger.due()), [(0, 8), (1, 9)]);
    }

    #[test]
    fn a_partition_that_departs_ends_with_its_own_departure_only() {
        let ledger = Ledger::default();
        ledger.set_fence(Some(fence(1)));
        for n in 0..3 {
            ledger.begin(&at(n), Some(1));
            ledger.returned(&at(n), Some(5));
            ledger.done([at(n)]);
        }
        let (first, due) = ledger.depart(vec![at(0), at(1)]);
        assert_eq!(offsets(due), [(0, 5), (1, 5)]);
        assert_eq!(offsets(ledger.due()), [(2, 5)], "partitions being released are committed by the release");
        let commit = OffsetCommit { at: at(0), offset: 2, metadata: String::new() };
        let mine = OffsetCommit { at: at(2), offset: 3, metadata: String::new() };
        let (taken, refused) = ledger.check(vec![commit, mine]);
        assert_eq!(refused.map(|error| error.code), Some(ErrorCode::NotOwner));
        assert_eq!(offsets(taken), [(2, 3)], "the other partitions are still committed");
        // The group reassigns partition 1 to this member and then revokes it again.
        assert!(ledger.stay(&at(1)));
        ledger.returned(&at(1), Some(7));
        ledger.done([at(1)]);
        let (second, due) = ledger.depart(vec![at(1)]);
        assert_eq!(offsets(due), [(1, 7)]);
        assert_eq!(ledger.departed(first), [at(0)], "partition 1 waits for the second release");
        assert!(!ledger.has(&at(0)) && ledger.has(&at(1)));
        assert!(!ledger.stay(&at(0)));
        assert_eq!(ledger.departed(second), [at(1)]);
    }

    #[test]
    fn a_departure_releases_nothing_of_a_later_life() {
        let ledger = Ledger::default();
        ledger.set_fence(Some(fence(1)));
        ledger.begin(&at(0), Some(1));
        let (departure, _) = ledger.depart(vec![at(0)]);
        ledger.set_fence(None);
        ledger.set_fence(Some(Fence { member: "another".into(), epoch: 1 }));
        ledger.begin(&at(0), Some(3));
        assert_eq!(ledger.departed(departure), []);
        assert!(ledger.has(&at(0)));
    }

    #[test]
    fn what_was_not_read_under_this_assignment_is_refused() {
        let ledger = Ledger::default();
        let commit = |offset| OffsetCommit { at: at(0), offset, metadata: String::new() };
        let code = |offset| match ledger.check(vec![commit(offset)]) {
            (taken, None) => Ok(taken.unwrap()),
            (_, Some(error)) => Err(error.code),
        };
        assert_eq!(code(1), Err(ErrorCode::NotOwner));
        ledger.set_fence(Some(fence(1)));
        ledger.begin(&at(0), Some(5));
        ledger.returned(&at(0), Some(9));
        assert_eq!(code(9).unwrap().fence, fence(1));
        // The group was reset to 3: records read before must not be committed under the new epoch.
        ledger.set_fence(Some(fence(2)));
        ledger.begin(&at(0), Some(3));
        assert_eq!(code(9), Err(ErrorCode::StaleGeneration));
        assert_eq!(code(3).unwrap().fence, fence(2));
        ledger.committed(&Fence { member: "another".into(), epoch: 1 }, &at(0), 9);
        ledger.returned(&at(0), Some(4));
        assert_eq!(
            offsets(ledger.due_returned()),
            [(0, 4)],
            "a commit under a different member ID is ignored"
        );
        ledger.set_fence(None);
        assert_eq!(code(3), Err(ErrorCode::NotOwner));
    }
}
