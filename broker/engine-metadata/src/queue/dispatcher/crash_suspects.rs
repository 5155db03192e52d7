//! Decides which expired leases count as failures, and withholds the records that may have crashed their workers (ADR 25).
//!
//! A crash suspect waits a limited time for a worker that runs it alone. If the queue has no such workers, its suspects
//! are paced instead: the next one becomes ready when the previous one is settled, or has been leased for a second.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::worker_status::{WorkerState, WorkerStatus};

use super::QueueDispatcher;
use super::suspect_state::{AdmittedCrashSuspect, IsolatedLease};
use super::unacked_record::{LeaseHolder, RecordDeliveryState, SuspectWait, UnackedRecord};
use crate::queue::{Backoff, DeadLetterReason, DispatchedRecord, LeaseRequestOptions, RecordRetryState};

/// How long the lease on a paced record holds back the next one.
const PACING_INTERVAL_MS: i64 = 1_000;
/// A suspect runs alone for at most this time, and waits at least this long for its turn.
const ISOLATION_LIMIT_MS: u32 = 30_000;
/// After this many consecutive expiries, a record is blamed whether or not it ran alone.
const MAX_EXPIRIES: u32 = 5;
const TOO_MANY_EXPIRIES: &str =
    "the lease expired five times in a row, so the job may be crashing its workers";
const OVERDUE_CHECK_INTERVAL_MS: u64 = 1_000;
/// An isolating worker reports once a second, so it has crashed within this time after its last report.
const REPORT_TIMEOUT_MS: i64 = 10_000;
/// The grace period passes in this many steps. A stall of the leader uses up only one, however long it is.
const GRACE_STEPS: u32 = 10;
/// Within these limits, the grace period is as long as the lease.
const MIN_GRACE_MS: u32 = 2_000;
const MAX_GRACE_MS: u32 = 10_000;

/// How long a suspect waits for an isolation. The jitter separates a crashing job from those that expired with it.
fn wait_ms(offset: u64, expiries: u32) -> i64 {
    // Fibonacci hashing spreads consecutive offsets evenly.
    let hash =
        offset.wrapping_add(1).wrapping_mul(u64::from(expiries) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let min_ms = i64::from(ISOLATION_LIMIT_MS);
    min_ms + min_ms / 2 * i64::from(hash.to_be_bytes()[0]) / 256
}

impl QueueDispatcher {
    /// Sets the backoff of a record that is blamed for a crash, and whether its dead letter would be kept.
    pub fn set_crash_policy(&mut self, backoff: Backoff, has_dead_letter_topic: bool) {
        (self.suspects.backoff, self.suspects.has_dead_letter_topic) = (backoff, has_dead_letter_topic);
    }

    /// Number of crash suspects that wait for a worker to run them alone.
    #[must_use]
    pub fn suspect_count(&self) -> usize {
        self.suspects.waiting.len()
    }

    /// Like [`QueueDispatcher::lease_records`], for a worker that can isolate a job.
    pub fn lease_to_worker(
        &mut self,
        worker: &Arc<str>,
        request: LeaseRequestOptions,
        now_ms: i64,
    ) -> Vec<DispatchedRecord> {
        let leased = self.lease_records(request, now_ms);
        for record in &leased {
            self.pending.entry(record.offset).and_modify(|entry| entry.worker = Some(worker.clone()));
        }
        leased
    }

    /// Leases a suspect to a worker that holds no other record. Also returns for how many milliseconds it runs alone.
    pub fn lease_suspect(
        &mut self,
        status: &WorkerStatus,
        lease_ms: u32,
        now_ms: i64,
    ) -> Option<(DispatchedRecord, u32)> {
        while self.leased.len() < self.max_leased {
            // A job that keeps crashing must not go before its healthy neighbours again.
            let waiting = &self.suspects.waiting;
            let offset = *waiting.range(self.suspects.next_offset..).next().or(waiting.first())?;
            self.suspects.next_offset = offset + 1;
            self.suspects.waiting.remove(&offset);
            let UnackedRecord { expires_ms, held_ms, .. } = self.pending[&offset];
            if expires_ms <= now_ms {
                self.dead_letter(offset, DeadLetterReason::Expired, None);
                continue;
            }
            let isolate_ms = held_ms.max(lease_ms).saturating_mul(2).min(ISOLATION_LIMIT_MS);
            let lease = self.next_lease(false) | self.last_attempt_flag(offset);
            let record =
                self.lease_record(offset, lease, now_ms..now_ms + i64::from(lease_ms), LeaseHolder::Worker);
            self.pending.entry(offset).and_modify(|entry| entry.worker = Some(status.id.clone()));
            // A handler that still runs after its time limit can be the cause of a crash.
            let until_ms = if status.oldest_job_ms == 0 { now_ms + i64::from(isolate_ms) } else { now_ms };
            let grace_step_ms = lease_ms.clamp(MIN_GRACE_MS, MAX_GRACE_MS) / GRACE_STEPS;
            let isolated =
                IsolatedLease { offset, lease, until_ms, reported_ms: None, grace_step_ms, grace_steps: 0 };
            self.suspects.isolated.insert(status.id.clone(), isolated);
            return Some((record, isolate_ms));
        }
        None
    }

    /// Ends the isolation of a suspect that its worker runs beside other records.
    pub(in crate::queue) fn check_isolation(&mut self, status: &WorkerStatus, now_ms: i64) {
        let Some(isolated) = self.suspects.isolated.get_mut(&status.id) else { return };
        isolated.reported_ms = isolated.reported_ms.and(Some(now_ms));
        isolated.grace_steps = 0;
        if status.state != WorkerState::Isolating {
            self.suspects.isolated.remove(&status.id);
        }
    }

    /// Forgets the isolated leases that have ended.
    pub(super) fn prune_isolated(&mut self) {
        let mut isolated = std::mem::take(&mut self.suspects.isolated);
        isolated.retain(|_, isolated| self.is_leased(isolated.offset, isolated.lease));
        self.suspects.isolated = isolated;
    }

    /// Records that a worker has renewed its lease on a record, which shows that it is alive and has the record.
    pub(super) fn record_renewal(&mut self, offset: u64, now_ms: i64) {
        let worker = self.pending.get(&offset).and_then(|entry| entry.worker.as_ref());
        if let Some(isolated) = worker.and_then(|worker| self.suspects.isolated.get_mut(worker))
            && isolated.offset == offset
        {
            isolated.reported_ms = Some(now_ms);
            isolated.grace_steps = 0;
        }
    }

    /// Clears a suspect whose handler has asked for a later retry while it ran alone.
    pub(super) fn clear_if_isolated(&mut self, offset: u64) {
        if let Some(entry) = self.pending.get_mut(&offset)
            && let Some(isolated) =
                entry.worker.as_ref().and_then(|worker| self.suspects.isolated.get(worker))
            && matches!(entry.state, RecordDeliveryState::Leased { lease, .. } if lease == isolated.lease)
        {
            entry.clear_suspicion();
        }
    }

    /// How many more records can be leased. The last one is reserved for a waiting suspect.
    pub(super) fn lease_capacity(&self) -> usize {
        let is_reserved =
            self.suspects.has_isolating_workers && self.suspect_count() > 0 && self.max_leased > 1;
        self.max_leased.saturating_sub(self.leased.len() + usize::from(is_reserved))
    }

    /// Starts the wait of new suspects, and makes those ready whose wait is over. Called for each request of a worker.
    pub(in crate::queue) fn release_overdue_suspects(&mut self, now_ms: i64) {
        if now_ms.abs_diff(self.suspects.checked_ms) < OVERDUE_CHECK_INTERVAL_MS {
            return;
        }
        self.suspects.checked_ms = now_ms;
        self.suspects.waiting.retain(|&offset| {
            let Some(entry) = self.pending.get_mut(&offset) else { return false };
            match entry.suspect_wait {
                SuspectWait::NotStarted => {
                    entry.suspect_wait = SuspectWait::Until(now_ms + wait_ms(offset, entry.expiries));
                }
                SuspectWait::Until(until_ms) if until_ms <= now_ms => {
                    entry.suspect_wait = SuspectWait::Over;
                    self.ready.insert(offset);
                    return false;
                }
                _ => {}
            }
            true
        });
    }

    /// Returns the workers whose leases have expired since the last call.
    pub(in crate::queue) fn take_expired_workers(&mut self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.suspects.expired_workers)
    }

    /// Chooses between withholding the suspects and pacing them.
    pub(in crate::queue) fn set_has_isolating_workers(&mut self, has_workers: bool, now_ms: i64) {
        self.suspects.has_isolating_workers = has_workers;
        if let Some(AdmittedCrashSuspect { offset, .. }) = self.suspects.admitted.take_if(|_| has_workers)
            && self.ready.remove(&offset)
        {
            self.make_ready(offset);
        }
        self.admit_paced(now_ms);
    }

    /// Prolongs the expired lease of a suspect that ran alone, because a stalled leader sees the expiry before it reads
    /// the requests of a worker that is alive. Returns false if the lease must end.
    pub(super) fn grant_grace(&mut self, offset: u64, now_ms: i64) -> bool {
        let Some(entry) = self.pending.get_mut(&offset) else { return false };
        let RecordDeliveryState::Leased { lease, until_ms: expiry_ms } = entry.state else { return false };
        let isolation = entry.worker.as_ref().and_then(|worker| self.suspects.isolated.get_mut(worker));
        let Some(isolated) = isolation.filter(|isolated| isolated.lease == lease) else { return false };
        let ran_alone = isolated.grace_steps > 0
            || isolated
                .reported_ms
                .is_some_and(|at_ms| expiry_ms.min(at_ms + REPORT_TIMEOUT_MS) <= isolated.until_ms);
        if !ran_alone || isolated.grace_steps == GRACE_STEPS {
            return false;
        }
        isolated.grace_steps += 1;
        let until_ms = now_ms + i64::from(isolated.grace_step_ms);
        entry.state = RecordDeliveryState::Leased { lease, until_ms };
        self.leased.insert((until_ms, offset));
        true
    }

    /// Requeues or dead-letters a record whose lease has expired at `expiry_ms`.
    pub(super) fn expire_lease(
        &mut self,
        offset: u64,
        lease: u64,
        expiry_ms: i64,
        now_ms: i64,
    ) -> RecordRetryState {
        let entry = self.pending.entry(offset).or_default();
        entry.has_expired = entry.last_holder != LeaseHolder::Other;
        entry.held_ms = u32::try_from((expiry_ms - entry.leased_ms).max(0)).unwrap_or(u32::MAX);
        entry.suspect_wait = SuspectWait::NotStarted;
        if entry.worker.is_none() && entry.last_holder != LeaseHolder::Inherited {
            return self.record_failure(offset, now_ms, now_ms);
        }
        self.suspects.expired_workers.extend(entry.worker.clone());
        entry.expiries = entry.expiries.saturating_add(1);
        let isolation = entry.worker.as_ref().and_then(|worker| self.suspects.isolated.get(worker));
        let crashed_alone =
            isolation.is_some_and(|isolated| isolated.lease == lease && isolated.grace_steps == GRACE_STEPS);
        let is_at_limit = entry.expiries >= MAX_EXPIRIES;
        if !crashed_alone && !is_at_limit {
            return self.requeue(offset, now_ms, now_ms);
        }
        let total = entry.failures.saturating_add(entry.expiries);
        if crashed_alone && (1..=total).contains(&self.policy.max_attempts) {
            entry.failures = total;
        } else if is_at_limit && self.suspects.has_dead_letter_topic && self.policy.max_attempts > 0 {
            // The record may be healthy, so it is never discarded for this reason.
            entry.failures = self.policy.max_attempts;
            self.set_error(offset, Some(TOO_MANY_EXPIRIES.into()));
        }
        let due_ms = now_ms.saturating_add_unsigned(self.suspects.backoff.delay_ms(total, lease));
        self.requeue(offset, due_ms, now_ms)
    }

    /// Makes a due record available for delivery.
    pub(super) fn make_ready(&mut self, offset: u64) {
        let entry = self.pending.entry(offset).or_default();
        entry.state = RecordDeliveryState::Ready;
        if entry.is_suspect(self.policy.max_attempts) {
            self.suspects.waiting.insert(offset);
        } else {
            self.ready.insert(offset);
        }
    }

    /// Makes the next paced record ready, unless the previous one still holds it back.
    pub(super) fn admit_paced(&mut self, now_ms: i64) {
        let holds_back = self.suspects.admitted.is_some_and(|AdmittedCrashSuspect { offset, next_ms }| {
            let state = self.pending.get(&offset).map(|entry| entry.state);
            // A time that is further away than the interval is from before a clock correction.
            let is_recent =
                next_ms.is_some_and(|next_ms| (1..=PACING_INTERVAL_MS).contains(&(next_ms - now_ms)));
            self.ready.contains(&offset)
                || is_recent && matches!(state, Some(RecordDeliveryState::Leased { .. }))
        });
        if !holds_back && !self.suspects.has_isolating_workers {
            let next = self.suspects.waiting.pop_first();
            self.ready.extend(next);
            self.suspects.admitted = next.map(|offset| AdmittedCrashSuspect { offset, next_ms: None });
        }
    }

    /// Starts the pacing interval if the admitted record is among those that have just been leased.
    pub(super) fn start_pacing_interval(&mut self, leased: &[u64], now_ms: i64) {
        if let Some(admitted) =
            self.suspects.admitted.as_mut().filter(|admitted| leased.contains(&admitted.offset))
        {
            admitted.next_ms = Some(now_ms.saturating_add(PACING_INTERVAL_MS));
        }
    }

    /// When the next paced record becomes ready at the latest.
    pub(super) fn next_paced_ms(&self) -> Option<i64> {
        self.suspects.admitted.filter(|_| self.suspect_count() > 0)?.next_ms
    }
}
