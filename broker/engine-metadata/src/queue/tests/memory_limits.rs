//! Tests what unfinished records cost, and what a dispatcher does when its memory runs out.

use super::*;

const JOBS: u64 = 20_000;
const BACKOFF_MS: i64 = 1_200_000;
const ALLOWANCE: MemoryAllowance =
    MemoryAllowance { state_bytes: 2 << 20, read_ahead_bytes: 4 << 20, guaranteed_bytes: 64 << 10 };

/// A dispatcher with its ack state, and a log in which each record's key is derived from its offset.
struct Leader {
    dispatcher: QueueDispatcher,
    stored: AckState,
    policy: DeliveryPolicy,
    key: fn(u64) -> u64,
    end: u64,
    records_read: u64,
    now_ms: i64,
}

impl Leader {
    fn new(keyed: bool, end: u64) -> Self {
        let (stored, policy) = (AckState::default(), DeliveryPolicy { keyed, max_attempts: 2 });
        let mut dispatcher = QueueDispatcher::new(&stored, policy, 0);
        dispatcher.set_allowance(ALLOWANCE);
        let key = |offset: u64| offset.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self { dispatcher, stored, policy, key, end, records_read: 0, now_ms: 1 << 40 }
    }

    fn restart(&mut self) {
        self.dispatcher = QueueDispatcher::new(&self.stored, self.policy, 1 << 32);
        self.dispatcher.set_allowance(ALLOWANCE);
        self.records_read = 0;
    }

    fn receive(&mut self, max_records: usize) -> Vec<DispatchedRecord> {
        self.dispatcher.skip_retries(self.end);
        self.dispatcher.tick(self.now_ms);
        while let Some(offset) = self.dispatcher.next_read_offset().filter(|offset| *offset < self.end) {
            let (key, expires_ms) = (Some((self.key)(offset)), self.now_ms + 9 * BACKOFF_MS);
            let record =
                DispatcherInputRecord { offset, key, due_ms: 0, expires_ms, bytes: 90, record: None };
            self.dispatcher.add_record(record, self.now_ms);
            self.records_read += 1;
        }
        let options = LeaseRequestOptions {
            max_records,
            max_bytes: usize::MAX,
            lease_ms: u32::MAX,
            in_order: false,
            is_for_worker: true,
        };
        self.dispatcher.lease_to_worker(&"worker".into(), options, self.now_ms)
    }

    fn receive_offsets(&mut self, max_records: usize) -> Vec<u64> {
        self.receive(max_records).iter().map(|job| job.offset).collect()
    }

    fn fail(&mut self, offset: u64) {
        let due_ms = self.now_ms + BACKOFF_MS + (offset * 7_919 % 600_000).cast_signed();
        let retry = self.dispatcher.nack(offset, due_ms, Some(error_of(offset).into()), self.now_ms);
        self.stored.retries.insert(offset, retry);
    }

    fn finish(&mut self, job: &DispatchedRecord) {
        self.dispatcher.acknowledge(job.offset, job.lease);
        self.stored.done.add(job.offset, job.offset + 1);
        self.dispatcher.on_ack_committed(job.offset, self.now_ms);
    }

    /// Fails the selected jobs and finishes the others, until none is delivered. Returns the number of deliveries.
    fn work(&mut self, fails: impl Fn(u64) -> bool) -> u64 {
        let mut count = 0;
        while let jobs = self.receive(500)
            && !jobs.is_empty()
        {
            count += jobs.len() as u64;
            jobs.iter()
                .for_each(|job| if fails(job.offset) { self.fail(job.offset) } else { self.finish(job) });
        }
        count
    }

    fn bytes(&self) -> u64 {
        (self.dispatcher.state_bytes() + self.dispatcher.read_ahead_bytes() + self.stored.memory_bytes())
            as u64
    }
}

fn error_of(offset: u64) -> String {
    format!("{offset:01000}")
}

#[test]
fn job_in_backoff_takes_a_few_dozen_bytes_and_blocks_no_other() {
    for (keyed, stride, max_bytes) in [(false, 1, 48), (false, 2, 60), (true, 1, 72)] {
        let mut leader = Leader::new(keyed, JOBS * stride);
        assert_eq!(leader.work(|offset| offset % stride == 0), JOBS * stride);
        assert_eq!(leader.dispatcher.delayed_count() as u64, JOBS);
        assert!(leader.bytes() < JOBS * max_bytes, "{} bytes per job", leader.bytes() / JOBS);

        leader.restart();
        leader.end += 1;
        assert_eq!(leader.receive_offsets(9), [leader.end - 1]);
        assert_eq!(leader.records_read, if keyed { JOBS + 1 } else { 1 });
        assert!(leader.bytes() < JOBS * max_bytes, "{} bytes per job after a restart", leader.bytes() / JOBS);

        leader.now_ms += 2 * BACKOFF_MS;
        assert_eq!(leader.work(|_| false), JOBS);
        assert!(leader.dispatcher.state_bytes() < ALLOWANCE.guaranteed_bytes);
    }
}

#[test]
fn first_and_latest_errors_are_listed_and_every_dead_letter_has_its_own() {
    let mut leader = Leader::new(false, 3_000);
    leader.work(|_| true);
    let jobs: Vec<_> = leader.dispatcher.jobs_from(0).collect();
    assert!(jobs.iter().map(|job| job.offset).eq(0..3_000));
    for job in [&jobs[0], &jobs[2_999]] {
        assert_eq!(
            (job.error.as_deref(), job.worker.as_deref()),
            (Some(&*error_of(job.offset)), Some("worker"))
        );
    }
    assert_eq!((jobs[1_500].error.as_deref(), jobs[1_500].failures), (None, 1));

    leader.now_ms += 2 * BACKOFF_MS;
    let retried = leader.work(|_| true);
    assert!(retried < 3_000 && leader.dispatcher.is_full(), "unwritten dead letters should stop the retries");
    assert_eq!(leader.dispatcher.next_event_ms(), None);
    let mut written = 0;
    while let letters = leader.dispatcher.take_dead_letters()
        && !letters.is_empty()
    {
        for letter in letters {
            assert_eq!(letter.error.as_deref(), Some(&*error_of(letter.offset)));
            leader.dispatcher.on_ack_committed(letter.offset, leader.now_ms);
            written += 1;
        }
        leader.work(|_| true);
    }
    assert_eq!(written, 3_000);
}

#[test]
fn due_retries_and_new_jobs_take_turns() {
    let mut leader = Leader::new(false, JOBS);
    leader.work(|_| true);
    (leader.end, leader.now_ms) = (2 * JOBS, leader.now_ms + 2 * BACKOFF_MS);
    let mut retries = 0;
    for _ in 0..100 {
        for job in leader.receive(100) {
            retries += u64::from(job.offset < JOBS);
            leader.finish(&job);
        }
        assert!(leader.dispatcher.read_ahead_bytes() < 1 << 20, "due retries should stay packed");
    }
    assert!((4_000..=6_000).contains(&retries), "{retries} of 10,000 deliveries were retries");
    assert_eq!(leader.dispatcher.delayed_count(), 0, "a due job does not await its backoff");

    leader.dispatcher.shrink_ready(true);
    assert_eq!(leader.work(|_| false), 2 * JOBS - 10_000);
}

#[test]
fn due_retries_of_a_queue_without_workers_are_packed_again() {
    let mut leader = Leader::new(false, 3_000);
    leader.work(|_| true);
    leader.now_ms += 2 * BACKOFF_MS;
    leader.dispatcher.tick(leader.now_ms);
    assert!(leader.dispatcher.can_shrink_ready(false));
    leader.dispatcher.shrink_ready(false);
    leader.dispatcher.tick(leader.now_ms);
    assert!(leader.dispatcher.read_ahead_bytes() < 16 << 10 && leader.dispatcher.next_event_ms().is_none());
    assert_eq!(leader.work(|_| false), 3_000);
}

#[test]
fn job_in_backoff_can_be_retried_cancelled_expired_and_lost() {
    let mut leader = Leader::new(false, 4);
    leader.work(|_| true);
    let now_ms = leader.now_ms;
    leader.dispatcher.truncate_before(1, &OffsetGaps::default(), now_ms);
    leader.dispatcher.cancel(1);
    assert!(leader.dispatcher.is_completing(1));
    assert_eq!(leader.dispatcher.end_backoff(2, now_ms).map(|retry| retry.failures), Some(1));
    assert_eq!(leader.receive_offsets(9), [2]);
    assert_eq!((leader.dispatcher.lost_count(), leader.dispatcher.delayed_count()), (1, 1));

    leader.now_ms += 9 * BACKOFF_MS;
    assert_eq!(leader.receive_offsets(9), [0_u64; 0]);
    let (cause, error) = (DeadLetterReason::Expired, Some(error_of(3).into()));
    assert_eq!(
        leader.dispatcher.take_dead_letters(),
        [PendingDeadLetter { offset: 3, attempts: 1, cause, error }]
    );
}

#[test]
fn blocked_key_stops_at_a_quarter_of_the_allowance_and_resumes_with_more_memory() {
    let mut leader = Leader::new(true, JOBS);
    leader.key = |offset| u64::from(offset == JOBS - 1);
    assert_eq!(leader.work(|_| true), 1);
    assert!(leader.dispatcher.is_full() && leader.dispatcher.state_bytes() < ALLOWANCE.state_bytes / 4);
    assert_eq!(leader.dispatcher.untried_count(JOBS, &OffsetGaps::default()), JOBS - leader.records_read);
    leader.dispatcher.set_allowance(MemoryAllowance::UNLIMITED);
    assert_eq!(leader.receive_offsets(9), [JOBS - 1]);
}

#[test]
fn full_keyed_queue_retries_its_failed_jobs_and_recovers() {
    let mut leader = Leader::new(true, JOBS);
    leader.key = |offset| offset % 1_000;
    leader.dispatcher.set_allowance(MemoryAllowance { read_ahead_bytes: 1 << 20, ..ALLOWANCE });
    assert_eq!(leader.work(|_| true), 1_000);
    assert!(leader.dispatcher.is_full());
    leader.now_ms += 2 * BACKOFF_MS;
    assert_eq!(leader.work(|_| false), JOBS);
}

#[test]
fn imported_retry_at_the_end_of_the_log_waits_for_its_record() {
    let mut leader = Leader::new(false, 0);
    leader.stored.retries.insert(0, RecordRetryState { attempts: 1, ..Default::default() });
    leader.restart();
    assert_eq!(leader.work(|_| false), 0);
    leader.end = 1;
    assert_eq!(leader.work(|_| false), 1);
}

#[test]
fn dispatcher_works_within_its_guaranteed_memory_when_no_memory_is_left() {
    let mut leader = Leader::new(false, JOBS);
    leader.dispatcher.set_allowance(MemoryAllowance {
        state_bytes: 0,
        read_ahead_bytes: 0,
        guaranteed_bytes: 8 << 10,
    });
    assert_eq!(leader.work(|offset| offset % 1_000 == 0), JOBS);
    assert!(leader.dispatcher.state_bytes() < 24 << 10, "{}", leader.dispatcher.state_bytes());
}

#[test]
fn rewound_records_are_read_again_and_finished_ones_are_not() {
    for keyed in [false, true] {
        let mut leader = Leader::new(keyed, 1_000);
        (leader.key, leader.stored.done) = (|offset| offset % 700, [(500, 510)].into_iter().collect());
        leader.restart();
        let held = leader.receive(1);
        leader.dispatcher.shrink_ready(true);
        assert!(leader.dispatcher.next_offset() < 40 && leader.bytes() < 32 << 10);
        leader.finish(&held[0]);
        assert_eq!(leader.work(|_| false), 989);
        assert_eq!(leader.stored.done.iter().collect::<Vec<_>>(), [(0, 1_000)]);
    }
}

#[test]
fn delayed_record_takes_a_few_bytes_and_cancelling_frees_them() {
    let mut dispatcher = Leader::new(false, 0).dispatcher;
    for offset in 0..JOBS {
        let due_ms = 1 + (offset * 0x9e37_79b9 % 86_400_000).cast_signed();
        let record =
            DispatcherInputRecord { offset, key: None, due_ms, expires_ms: i64::MAX, bytes: 9, record: None };
        dispatcher.add_record(record, 0);
    }
    assert!((dispatcher.state_bytes() as u64) < 8 * JOBS, "{}", dispatcher.state_bytes());
    (1..JOBS).for_each(|offset| dispatcher.cancel(offset));
    assert!(dispatcher.state_bytes() < 1_000, "{}", dispatcher.state_bytes());
    assert_eq!(dispatcher.delayed_from((0, 0)).collect::<Vec<_>>(), [(1, 0)]);
}

#[test]
fn full_schedule_reads_on_and_delivers_every_record_when_it_is_due() {
    let due_ms =
        |offset: u64| if offset == JOBS - 1 { 1 } else { 10 + (offset * 7_919 % 5_000).cast_signed() };
    let mut leader = Leader::new(false, 0);
    let (mut delivered, mut reloads) = (0, 0);
    for now_ms in [0, 1].into_iter().chain((10..=5_010).step_by(100)) {
        leader.now_ms = now_ms;
        loop {
            let dispatcher = &mut leader.dispatcher;
            dispatcher.set_allowance(MemoryAllowance {
                state_bytes: 0,
                read_ahead_bytes: 0,
                guaranteed_bytes: 32 << 10,
            });
            dispatcher.tick(now_ms);
            if dispatcher.is_full() {
                dispatcher.unload_latest();
            }
            assert!(dispatcher.state_bytes() < 64 << 10);
            if let Some(offset) = dispatcher.next_read_offset().filter(|offset| *offset < JOBS) {
                let (due_ms, expires_ms) = (due_ms(offset), i64::MAX);
                let record =
                    DispatcherInputRecord { offset, key: None, due_ms, expires_ms, bytes: 9, record: None };
                dispatcher.add_record(record, now_ms);
            } else if dispatcher.is_ready() {
                delivered += leader.work(|_| false);
            } else if dispatcher.needs_reload() {
                leader.restart();
                reloads += 1;
            } else {
                break;
            }
        }
        assert_eq!(
            delivered,
            (0..JOBS).filter(|offset| due_ms(*offset) <= now_ms).count() as u64,
            "at {now_ms}"
        );
    }
    assert!((1..10).contains(&reloads), "{reloads}");
}
