//! Moves leases and retry backoffs when the cluster time is set back. Otherwise they would last until the time
//! has caught up again, which can take days.

use super::parked_records::PARKED_DUE_MS;
use super::unacked_record::{SuspectWait, UnackedRecord};
use super::{BlockedRecordAckState, QueueDispatcher, RecordDeliveryState, RecordRetryState, RetryStates};

impl QueueDispatcher {
    /// Moves every lease expiry and retry `step_ms` earlier, after the time was set back by that much to `now_ms`.
    /// Delayed records keep their due time, because they are only in `delayed` before their first delivery.
    /// Returns the retry state to write to the ack state.
    pub fn move_deadlines_back(&mut self, step_ms: i64, now_ms: i64) -> RetryStates {
        let move_back = |time_ms: &mut i64| {
            *time_ms = time_ms.saturating_sub(step_ms);
            *time_ms
        };
        self.suspects.isolated.clear();
        self.retries = self.retries.moved_back(step_ms);
        let mut retries = self.retries.clone();
        for (&offset, entry) in &mut self.pending {
            if let SuspectWait::Until(until_ms) = &mut entry.suspect_wait {
                move_back(until_ms);
            }
            let due_ms = match &mut entry.state {
                RecordDeliveryState::Completing | RecordDeliveryState::Delayed(PARKED_DUE_MS) => continue,
                RecordDeliveryState::Leased { until_ms, .. } => {
                    move_back(&mut entry.leased_ms);
                    self.leased.remove(&(*until_ms, offset));
                    self.leased.insert((move_back(until_ms), offset));
                    continue;
                }
                RecordDeliveryState::Delayed(due_ms) => {
                    self.delayed.remove((*due_ms, offset));
                    self.delayed.insert((move_back(due_ms), offset));
                    *due_ms
                }
                RecordDeliveryState::Blocked(due_ms) => move_back(due_ms),
                RecordDeliveryState::Ready => now_ms,
            };
            let (attempts, failures, rejected) = (entry.attempts, entry.failures, entry.rejected);
            if (attempts > 0 || failures > 0) && entry.early_ack == BlockedRecordAckState::NotAcked {
                retries.insert(offset, RecordRetryState { attempts, failures, due_ms, rejected });
            }
        }
        for row in self.backoff.clone().iter() {
            let (offset, UnackedRecord { state, attempts, failures, .. }) = self.decode_backoff(row);
            let RecordDeliveryState::Delayed(from_ms) = state else { continue };
            let due_ms = from_ms.saturating_sub(step_ms);
            self.move_due_time(offset, from_ms, due_ms);
            retries.insert(offset, RecordRetryState { attempts, failures, due_ms, rejected: false });
        }
        retries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::{AckState, DeliveryPolicy, DispatcherInputRecord, LeaseRequestOptions};

    const STEP_MS: i64 = 1_000_000;

    fn lease(dispatcher: &mut QueueDispatcher, now_ms: i64) -> Vec<u64> {
        dispatcher.tick(now_ms);
        let options = LeaseRequestOptions {
            max_records: 9,
            max_bytes: 9,
            lease_ms: 500,
            in_order: false,
            is_for_worker: true,
        };
        dispatcher.lease_records(options, now_ms).iter().map(|record| record.offset).collect()
    }

    #[test]
    fn leases_and_backoffs_keep_their_length_and_delayed_records_their_due_time() {
        for keyed in [false, true] {
            let mut dispatcher =
                QueueDispatcher::new(&AckState::default(), DeliveryPolicy { keyed, max_attempts: 0 }, 0);
            for (offset, key, due_ms) in [(0, Some(0), 0), (1, Some(1), 0), (2, None, STEP_MS + 1)] {
                let record = DispatcherInputRecord {
                    offset,
                    key,
                    due_ms,
                    expires_ms: i64::MAX,
                    bytes: 1,
                    record: None,
                };
                dispatcher.add_record(record, STEP_MS);
            }
            assert_eq!(lease(&mut dispatcher, STEP_MS), [0, 1]);
            let retry = dispatcher.nack(0, STEP_MS + 100, None, STEP_MS);

            assert_eq!(
                dispatcher.move_deadlines_back(STEP_MS, 0).iter().collect::<Vec<_>>(),
                [(0, RecordRetryState { due_ms: 100, ..retry })]
            );
            assert!(lease(&mut dispatcher, 99).is_empty());
            assert_eq!(lease(&mut dispatcher, 100), [0]);
            assert!(lease(&mut dispatcher, 499).is_empty());
            assert_eq!(lease(&mut dispatcher, 500), [1]);
            assert_eq!(dispatcher.delayed_from((0, 0)).collect::<Vec<_>>(), [(STEP_MS + 1, 2)]);
        }
    }
}
