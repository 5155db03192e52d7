//! Checks the rules of ADR 25 on a model of workers that follow the protocol. Two queues with different priorities each
//! have a partition on two brokers, which share no state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use wire::worker_status::{WorkerState, WorkerStatus};

use crate::queue::{
    AckState, Backoff, DeliveryPolicy, DispatchedRecord, DispatcherInputRecord, JobState,
    LeaseRequestOptions, QueueDispatcher, WorkerInstruction, WorkerRegistry,
};

const STEP_MS: i64 = 250;
const LEASE_MS: u32 = 3_000;
const RENEWAL_INTERVAL_MS: i64 = 1_000;
const TIME_LIMIT_MS: i64 = 60_000;
const END_MS: i64 = 4 * 3_600_000;
/// How long a healthy job can wait beside an idle handler: its own wait as a suspect, and one isolation.
const MAX_DELAY_MS: i64 = 80_000;
/// The indexes of the leaders of each queue, in priority order.
const QUEUES: [[usize; 2]; 2] = [[0, 1], [2, 3]];

#[derive(Debug, Clone, Copy)]
struct ModelJob {
    key: u64,
    duration_ms: i64,
    /// The job fails in this many runs, and then succeeds or crashes.
    failures: u32,
    crashes: bool,
}

fn healthy(duration_ms: i64) -> ModelJob {
    ModelJob { key: 0, duration_ms, failures: 0, crashes: false }
}

fn crashing(duration_ms: i64) -> ModelJob {
    ModelJob { crashes: true, ..healthy(duration_ms) }
}

fn job() -> impl Strategy<Value = ModelJob> {
    let behaviour = prop_oneof![
        12 => (Just(0), 0..2_u32, Just(false)),
        4 => (0..15_000_i64, 0..4_u32, Just(false)),
        1 => (0..120_000_i64, Just(0), Just(false)),
        1 => (Just(TIME_LIMIT_MS), Just(u32::MAX), Just(false)),
        2 => (0..25_000_i64, 0..2_u32, Just(true)),
    ];
    (0..8_u64, behaviour).prop_map(|(key, (duration_ms, failures, crashes))| ModelJob {
        key,
        duration_ms,
        failures,
        crashes,
    })
}

struct ModelLeader {
    jobs: Vec<ModelJob>,
    policy: DeliveryPolicy,
    stored: AckState,
    dispatcher: QueueDispatcher,
    registry: WorkerRegistry,
    own_failures: BTreeMap<u64, u32>,
    /// The jobs that ran alone when their worker crashed or was killed.
    crashed_alone: BTreeSet<u64>,
    /// How often each job's lease has expired.
    expiries: BTreeMap<u64, u32>,
    dead_letters: BTreeSet<u64>,
    /// The leases that workers held when a leader was killed.
    lost_leases: BTreeSet<u64>,
}

impl ModelLeader {
    fn new(jobs: Vec<ModelJob>, policy: DeliveryPolicy) -> Self {
        let (stored, registry, own_failures, crashed_alone, lost_leases) = Default::default();
        let (dispatcher, (expiries, dead_letters)) =
            (QueueDispatcher::new(&stored, policy, 0), Default::default());
        let mut leader = Self {
            jobs,
            policy,
            stored,
            dispatcher,
            registry,
            own_failures,
            crashed_alone,
            expiries,
            dead_letters,
            lost_leases,
        };
        leader.replace(false, 0);
        leader
    }

    fn replace(&mut self, is_graceful: bool, now_ms: i64) {
        self.stored.leases = if is_graceful { self.dispatcher.worker_leases(now_ms) } else { Vec::new() };
        self.dispatcher =
            QueueDispatcher::new(&self.stored, self.policy, self.dispatcher.last_lease() + (1 << 32));
        self.dispatcher.set_crash_policy(Backoff::default(), true);
        self.registry = WorkerRegistry::default();
        for (offset, job) in (0..).zip(&self.jobs) {
            let (key, expires_ms) = (Some(job.key), i64::MAX);
            let record = DispatcherInputRecord { offset, key, due_ms: 0, expires_ms, bytes: 1, record: None };
            self.dispatcher.add_record(record, now_ms);
        }
    }

    fn tick(&mut self, now_ms: i64) {
        let expired = self.dispatcher.tick(now_ms);
        expired.iter().for_each(|(offset, _)| *self.expiries.entry(*offset).or_default() += 1);
        self.stored.retries.extend(expired);
        self.registry.tick([&mut self.dispatcher].into_iter(), now_ms);
        for letter in self.dispatcher.take_dead_letters() {
            let has_failed = self.own_failures.get(&letter.offset) >= Some(&self.policy.max_attempts);
            let is_blamed =
                self.crashed_alone.contains(&letter.offset) || self.expiries.get(&letter.offset) >= Some(&5);
            assert!(has_failed || is_blamed, "rule 2: {letter:?}");
            self.dead_letters.insert(letter.offset);
            self.complete(letter.offset, now_ms);
        }
    }

    fn complete(&mut self, offset: u64, now_ms: i64) {
        self.stored.done.add(offset, offset + 1);
        self.dispatcher.on_ack_committed(offset, now_ms);
    }

    fn receive(
        &mut self,
        status: &WorkerStatus,
        max_records: usize,
        now_ms: i64,
    ) -> (Vec<DispatchedRecord>, Option<u32>) {
        let options = LeaseRequestOptions {
            max_records,
            max_bytes: 100,
            lease_ms: LEASE_MS,
            in_order: false,
            is_for_worker: true,
        };
        match self.registry.instruct(status, [&mut self.dispatcher].into_iter(), false, now_ms) {
            WorkerInstruction::Receive => {
                (self.dispatcher.lease_to_worker(&status.id, options, now_ms), None)
            }
            WorkerInstruction::Drain(isolate_ms) => (Vec::new(), Some(isolate_ms)),
            WorkerInstruction::RunSuspect => {
                let (record, isolate_ms) = self.dispatcher.lease_suspect(status, LEASE_MS, now_ms).unzip();
                (record.into_iter().collect(), isolate_ms)
            }
            WorkerInstruction::Nothing => (Vec::new(), None),
        }
    }
}

#[derive(Default)]
struct ModelWorker {
    id: Arc<str>,
    handlers: usize,
    starts_ms: i64,
    /// The lease and the start time, by leader and offset.
    running: BTreeMap<(usize, u64), (u64, i64)>,
    /// The keyed records that were redelivered while they ran. Each starts again when its handler has returned.
    reruns: BTreeSet<(usize, u64)>,
    loses_suspect: bool,
    /// The leaders of the queue that began the isolation, and its deadline.
    isolation: Option<([usize; 2], i64)>,
}

impl ModelWorker {
    /// Renews and settles the running jobs. Returns true if one of them crashes the worker.
    fn run_jobs(&mut self, leaders: &mut [ModelLeader], now_ms: i64) -> bool {
        for ((index, offset), (lease, started_ms)) in self.running.clone() {
            let leader = &mut leaders[index];
            let job = leader.jobs[usize::try_from(offset).unwrap()];
            let is_valid = leader.dispatcher.check_lease(offset, lease).is_ok();
            if now_ms - started_ms < job.duration_ms {
                if is_valid && now_ms % RENEWAL_INTERVAL_MS == 0 {
                    leader.dispatcher.extend(offset, lease, now_ms + i64::from(LEASE_MS), now_ms);
                }
                continue;
            }
            self.running.remove(&(index, offset));
            let failures = leader.own_failures.entry(offset).or_default();
            if *failures >= job.failures && job.crashes {
                leader.crashed_alone.extend(self.running.is_empty().then_some(offset));
                return true;
            } else if self.reruns.remove(&(index, offset)) {
                self.running.insert((index, offset), (lease, now_ms));
            } else if is_valid && *failures < job.failures {
                *failures += 1;
                leader
                    .stored
                    .retries
                    .insert(offset, leader.dispatcher.nack(offset, now_ms + 500, None, now_ms));
            } else if is_valid {
                leader.dispatcher.acknowledge(offset, lease);
                leader.complete(offset, now_ms);
            }
        }
        false
    }

    /// Sends one request to the leaders of a queue. Returns true if the response has records or an isolation time.
    fn receive(
        &mut self,
        leaders: &mut [ModelLeader],
        queue: [usize; 2],
        state: WorkerState,
        now_ms: i64,
    ) -> bool {
        let oldest_ms = self.running.values().map(|(_, started_ms)| now_ms.abs_diff(*started_ms)).max();
        let status = WorkerStatus::new(self.id.clone(), state, oldest_ms.unwrap_or(0));
        queue.into_iter().any(|index| {
            let (records, isolate_ms) =
                leaders[index].receive(&status, self.handlers - self.running.len(), now_ms);
            if state == WorkerState::Empty && self.loses_suspect {
                return false;
            }
            for record in &records {
                self.accept(&leaders[index], index, record, now_ms);
                if state == WorkerState::Empty {
                    leaders[index].dispatcher.extend(record.offset, record.lease, record.until_ms, now_ms);
                }
            }
            self.isolation =
                isolate_ms.map(|isolate_ms| (queue, now_ms + i64::from(isolate_ms))).or(self.isolation);
            !records.is_empty() || isolate_ms.is_some()
        })
    }

    /// Starts a record, unless it is running. Only a leader that cannot know of the earlier lease may cause that.
    fn accept(&mut self, leader: &ModelLeader, index: usize, record: &DispatchedRecord, now_ms: i64) {
        let id = (index, record.offset);
        if let Some((lease, _)) = self.running.get_mut(&id) {
            assert!(leader.lost_leases.contains(lease), "rule 3: {id:?} is delivered twice at {now_ms}");
            *lease = record.lease;
            self.reruns.extend(leader.policy.keyed.then_some(id));
        } else {
            self.running.insert(id, (record.lease, now_ms));
        }
    }

    fn fill_handlers(&mut self, leaders: &mut [ModelLeader], now_ms: i64) {
        self.isolation.take_if(|(_, deadline_ms)| *deadline_ms <= now_ms);
        if let Some((queue, _)) = self.isolation.filter(|_| self.running.is_empty())
            && !self.receive(leaders, queue, WorkerState::Empty, now_ms)
        {
            self.isolation = None;
        }
        for queue in QUEUES {
            while self.has_idle_handler() && self.receive(leaders, queue, WorkerState::Working, now_ms) {}
        }
        if self.isolation.is_some() {
            for queue in QUEUES {
                assert!(!self.receive(leaders, queue, WorkerState::Isolating, now_ms));
            }
        }
    }

    fn has_idle_handler(&self) -> bool {
        self.isolation.is_none() && self.running.len() < self.handlers
    }
}

/// The workers and the faults of one run. Faults are given by step.
#[derive(Debug, Default)]
struct ModelScenario {
    worker_count: usize,
    handlers: usize,
    restart_ms: i64,
    /// The index of the leader, and whether it stops gracefully.
    leader_changes: BTreeMap<i64, (usize, bool)>,
    lost_responses: BTreeSet<i64>,
    /// How many workers a deployment kills.
    kills: BTreeMap<i64, usize>,
}

struct ModelCluster {
    scenario: ModelScenario,
    leaders: Vec<ModelLeader>,
    workers: Vec<ModelWorker>,
    now_ms: i64,
    crashes: u32,
    /// For how long all workers have been isolating.
    occupied_ms: i64,
}

impl ModelCluster {
    fn new(mut jobs: Vec<Vec<ModelJob>>, policy: DeliveryPolicy, scenario: ModelScenario) -> Self {
        jobs.resize(4, Vec::new());
        let leaders = jobs.into_iter().map(|jobs| ModelLeader::new(jobs, policy)).collect();
        let workers = (0..scenario.worker_count).map(|slot| start_worker(&scenario, slot, 0)).collect();
        Self { scenario, leaders, workers, now_ms: 0, crashes: 0, occupied_ms: 0 }
    }

    fn inject_faults(&mut self) {
        let Self { scenario, leaders, workers, now_ms, .. } = self;
        let step = *now_ms / STEP_MS;
        if let Some(&(index, is_graceful)) = scenario.leader_changes.get(&step) {
            leaders[index].replace(is_graceful, *now_ms);
            if !is_graceful {
                let held = workers.iter().flat_map(|worker| worker.running.range((index, 0)..(index + 1, 0)));
                leaders[index].lost_leases.extend(held.map(|(_, (lease, _))| *lease));
            }
        }
        let killed = scenario.kills.get(&step).copied().unwrap_or(0);
        for (slot, worker) in workers.iter_mut().enumerate().take(killed) {
            if worker.isolation.is_some() && worker.running.len() == 1 {
                let ((index, offset), _) = worker.running.pop_first().unwrap();
                leaders[index].crashed_alone.insert(offset);
            }
            *worker = start_worker(scenario, slot, *now_ms + scenario.restart_ms);
        }
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        self.inject_faults();
        let (now_ms, scenario, leaders) = (self.now_ms, &self.scenario, &mut self.leaders);
        assert!(now_ms < END_MS, "some jobs never ended");
        leaders.iter_mut().for_each(|leader| leader.tick(now_ms));
        for (slot, worker) in self.workers.iter_mut().enumerate() {
            if worker.run_jobs(leaders, now_ms) {
                self.crashes += 1;
                *worker = start_worker(scenario, slot, now_ms + scenario.restart_ms);
            }
            if now_ms < worker.starts_ms {
                continue;
            }
            worker.loses_suspect = scenario.lost_responses.contains(&(now_ms / STEP_MS));
            worker.fill_handlers(leaders, now_ms);
            let has_ready = leaders.iter().any(|leader| leader.dispatcher.is_ready());
            assert!(!(worker.has_idle_handler() && has_ready), "rule 1: a handler is idle at {now_ms}");
        }
        let is_occupied =
            self.workers.len() > 1 && self.workers.iter().all(|worker| worker.isolation.is_some());
        self.occupied_ms = if is_occupied { self.occupied_ms + STEP_MS } else { 0 };
        assert!(self.occupied_ms <= 1_000, "rule 1: suspects occupy all workers at {now_ms}");
    }

    fn unfinished(&self) -> u64 {
        self.leaders.iter().map(|leader| leader.jobs.len() as u64 - leader.stored.done.count()).sum()
    }

    fn run_until_unfinished(&mut self, count: u64) {
        while self.unfinished() > count {
            self.step();
        }
    }

    /// The deliverable jobs that wait beside an idle handler, by leader and offset.
    fn delayed_jobs(&self) -> Vec<(usize, u64)> {
        let is_idle =
            |worker: &ModelWorker| worker.starts_ms <= self.now_ms && worker.running.len() < worker.handlers;
        if !self.workers.iter().any(is_idle) {
            return Vec::new();
        }
        let mut delayed = Vec::new();
        for (index, leader) in self.leaders.iter().enumerate() {
            let waiting = (0..leader.jobs.len() as u64).filter(|offset| {
                let status = leader.dispatcher.record_status(*offset);
                matches!(status, Some((_, "ready" | "waiting to run alone after a crash", _)))
            });
            delayed.extend(waiting.map(|offset| (index, offset)));
        }
        delayed
    }

    /// Runs all jobs, and returns the longest time for which one of them was delayed without interruption.
    fn measure_delay_ms(&mut self) -> i64 {
        let (mut since, mut max_ms) = (BTreeMap::new(), 0);
        while self.unfinished() > 0 {
            self.step();
            let delayed = self.delayed_jobs().into_iter();
            since = delayed.map(|job| (job, since.get(&job).copied().unwrap_or(self.now_ms))).collect();
            max_ms = since.values().map(|since_ms| self.now_ms - since_ms).fold(max_ms, i64::max);
        }
        max_ms
    }
}

/// Each start has a new ID.
fn start_worker(scenario: &ModelScenario, slot: usize, starts_ms: i64) -> ModelWorker {
    let id = format!("{}-{slot}-{starts_ms}", starts_ms % 7).into();
    ModelWorker { id, handlers: scenario.handlers, starts_ms, ..ModelWorker::default() }
}

fn unkeyed(max_attempts: u32) -> DeliveryPolicy {
    DeliveryPolicy { keyed: false, max_attempts }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn only_guilty_jobs_become_dead_letters_while_the_others_run(
        jobs in prop::collection::vec(prop::collection::vec(job(), 0..20), 4),
        (keyed, max_attempts, worker_count) in (any::<bool>(), 1..5_u32, 1..5_usize),
        restart_ms in prop_oneof![3 => Just(0), 3 => 0..10_000_i64, 1 => 0..70_000_i64],
        leader_changes in prop::collection::btree_map(0..800_i64, (0..4_usize, any::<bool>()), 0..6),
        lost_responses in prop::collection::btree_set(0..800_i64, 0..80),
        kills in prop::collection::btree_map(0..800_i64, 1..5_usize, 0..4),
    ) {
        let scenario = ModelScenario { worker_count, handlers: 4, restart_ms, leader_changes, lost_responses, kills };
        ModelCluster::new(jobs, DeliveryPolicy { keyed, max_attempts }, scenario).run_until_unfinished(0);
    }

    #[test]
    fn killed_deployments_delay_a_job_by_about_a_minute(
        jobs in prop::collection::vec(prop::collection::vec((0..100_000_i64).prop_map(healthy), 0..8), 4),
        (max_attempts, worker_count, restart_ms) in (0..5_u32, 1..4_usize, 0..10_000_i64),
        kills in prop::collection::btree_map(0..200_i64, 1..4_usize, 1..5),
    ) {
        let scenario = ModelScenario { worker_count, handlers: 10, restart_ms, kills, ..ModelScenario::default() };
        let delay_ms = ModelCluster::new(jobs, unkeyed(max_attempts), scenario).measure_delay_ms();
        prop_assert!(delay_ms <= MAX_DELAY_MS, "{delay_ms}");
    }
}

#[test]
fn the_delay_after_kills_does_not_depend_on_the_number_of_jobs() {
    for (count, duration_ms) in [(30, 20_000), (200, 20_000), (10, 600_000)] {
        for (kills, max_delay_ms) in [([(8, 2)].into(), 0), ([(8, 2), (40, 2)].into(), 60_000)] {
            let scenario =
                ModelScenario { worker_count: 2, handlers: count, kills, ..ModelScenario::default() };
            let mut cluster =
                ModelCluster::new(vec![vec![healthy(duration_ms); count]], unkeyed(2), scenario);
            let delay_ms = cluster.measure_delay_ms();
            assert!(delay_ms <= max_delay_ms, "{count} jobs of {duration_ms} ms waited for {delay_ms} ms");
        }
    }
}

#[test]
fn a_worker_that_restarts_slowly_runs_other_jobs_before_it_crashes_again() {
    for (restart_ms, leader) in [(4_000, 0), (4_000, 1), (30_000, 3), (300_000, 0)] {
        let scenario =
            ModelScenario { worker_count: 1, handlers: 20, restart_ms, ..ModelScenario::default() };
        let mut cluster = ModelCluster::new(vec![vec![crashing(1_000)]], unkeyed(0), scenario);
        while cluster.crashes < 2 {
            cluster.step();
        }
        let ModelLeader { jobs, dispatcher, .. } = &mut cluster.leaders[leader];
        for _ in 0..100 {
            let (offset, expires_ms) = (jobs.len() as u64, i64::MAX);
            let record =
                DispatcherInputRecord { offset, key: None, due_ms: 0, expires_ms, bytes: 1, record: None };
            dispatcher.add_record(record, cluster.now_ms);
            jobs.push(healthy(0));
        }
        cluster.run_until_unfinished(1);
        assert_eq!(cluster.crashes, 2, "restart after {restart_ms} ms, jobs on leader {leader}");
    }
}

#[test]
fn crashing_jobs_are_found_among_many_jobs_and_among_long_ones() {
    for (count, duration_ms, crashing_count, crash_ms, worker_count) in
        [(10_000, 0, 5, 500, 3), (200, 20_000, 1, 1_000, 2), (20, 0, 1, 300_000, 1)]
    {
        let mut jobs = vec![healthy(duration_ms); count];
        let guilty: BTreeSet<_> =
            (1..=crashing_count).map(|index| index * count / (crashing_count + 1)).collect();
        guilty.iter().for_each(|index| jobs[*index] = crashing(crash_ms));
        let scenario =
            ModelScenario { worker_count, handlers: 20, restart_ms: 4_000, ..ModelScenario::default() };
        let mut cluster = ModelCluster::new(vec![jobs], unkeyed(2), scenario);
        cluster.run_until_unfinished(0);
        assert_eq!(
            cluster.leaders[0].dead_letters,
            guilty.iter().map(|index| *index as u64).collect(),
            "{count}"
        );
    }
}

#[test]
fn long_jobs_that_are_interrupted_in_all_five_crashes_are_dead_lettered_too() {
    let mut jobs = vec![healthy(300_000); 20];
    jobs[10] = crashing(1_000);
    let scenario =
        ModelScenario { worker_count: 1, handlers: 20, restart_ms: 4_000, ..ModelScenario::default() };
    let mut cluster = ModelCluster::new(vec![jobs], unkeyed(2), scenario);
    cluster.run_until_unfinished(0);
    assert_eq!((cluster.crashes, cluster.leaders[0].dead_letters.len()), (5, 20));
}

#[test]
fn a_job_that_never_runs_alone_crashes_five_workers_whatever_its_attempts() {
    for (worker_count, handlers, max_attempts) in [(1, 20, 3), (2, 4, 3), (2, 8, 3), (3, 8, 20)] {
        let long_jobs = (1..=400).map(|number| healthy(40_000 + number * 7 % 40 * 1_000));
        let jobs = std::iter::once(crashing(1_000)).chain(long_jobs).collect();
        let scenario = ModelScenario { worker_count, handlers, ..ModelScenario::default() };
        let mut cluster = ModelCluster::new(vec![jobs], unkeyed(max_attempts), scenario);
        cluster.run_until_unfinished(0);
        let outcome = (cluster.crashes, &cluster.leaders[0].dead_letters);
        assert_eq!(outcome, (5, &[0].into()), "{worker_count} workers with {handlers} handlers");
    }
}

#[test]
fn the_fifth_expiry_applies_the_backoff_if_the_job_would_be_lost_or_has_unlimited_attempts() {
    for (max_attempts, has_dead_letter_topic) in [(3, false), (0, true)] {
        let mut leader = ModelLeader::new(vec![crashing(0)], unkeyed(max_attempts));
        let backoff = Backoff { first_ms: 600_000, max_ms: 600_000 };
        leader.dispatcher.set_crash_policy(backoff, has_dead_letter_topic);
        for now_ms in (0..290_000).step_by(1_000) {
            leader.receive(&status(WorkerState::Working, 600_000), 1, now_ms);
            leader.tick(now_ms);
        }
        assert_eq!(
            (leader.expiries[&0], leader.dead_letters.len(), leader.dispatcher.delayed_count()),
            (5, 0, 1)
        );
    }
}

fn status(state: WorkerState, oldest_job_ms: u64) -> WorkerStatus {
    WorkerStatus::new("a".into(), state, oldest_job_ms)
}

/// Returns a leader whose first two of three records have become suspects at time 0.
fn leader_with_suspects() -> ModelLeader {
    let mut leader = ModelLeader::new(vec![crashing(0); 3], unkeyed(1));
    for _ in 0..2 {
        for record in leader.receive(&status(WorkerState::Working, 0), 2, 0).0 {
            leader.dispatcher.extend(record.offset, record.lease, 0, 0);
        }
        leader.tick(0);
    }
    leader
}

#[test]
fn a_suspect_is_blamed_only_if_its_worker_received_it_and_crashed_while_it_ran_alone() {
    for (case, overdue_job_ms, is_renewed, last_report_ms, dead_letters) in [
        ("immediate crash", 0, true, None, 1),
        ("later crash", 0, true, Some(2_000), 1),
        ("crash after the isolation", 0, true, Some(29_000), 0),
        ("lost response", 0, false, None, 0),
        ("lost response and a delayed report", 0, false, Some(100), 0),
        ("crash beside an overdue job", 5_000, true, Some(2_000), 0),
    ] {
        let (mut dispatcher, empty) =
            (leader_with_suspects().dispatcher, status(WorkerState::Empty, overdue_job_ms));
        let (record, isolate_ms) = dispatcher.lease_suspect(&empty, 3_600_000, 0).unwrap();
        assert_eq!(isolate_ms, 30_000);
        if is_renewed {
            dispatcher.extend(record.offset, record.lease, record.until_ms, 0);
        }
        if let Some(now_ms) = last_report_ms {
            dispatcher.check_isolation(&status(WorkerState::Isolating, 1), now_ms);
        }
        expire_leases(&mut dispatcher);
        assert_eq!(dispatcher.take_dead_letters().len(), dead_letters, "{case}");
    }
}

/// Returns the time at which the last lease has ended.
fn expire_leases(dispatcher: &mut QueueDispatcher) -> i64 {
    loop {
        let now_ms = dispatcher.next_event_ms().unwrap();
        dispatcher.tick(now_ms);
        if dispatcher.leased_count() == 0 {
            return now_ms;
        }
    }
}

/// Lets a worker start the first suspect alone at time 0, and returns the lease.
fn start_suspect(dispatcher: &mut QueueDispatcher) -> u64 {
    let (record, _) = dispatcher.lease_suspect(&status(WorkerState::Empty, 0), LEASE_MS, 0).unwrap();
    dispatcher.extend(record.offset, record.lease, record.until_ms, 0);
    record.lease
}

#[test]
fn a_stalled_leader_does_not_blame_a_suspect_whose_worker_is_alive() {
    for report in [Some(WorkerState::Working), Some(WorkerState::Empty), Some(WorkerState::Isolating), None] {
        let mut dispatcher = leader_with_suspects().dispatcher;
        let lease = start_suspect(&mut dispatcher);
        // After each stall, the leader's timer fires before it reads the worker's requests.
        for now_ms in [20_000, 40_000, 60_000] {
            dispatcher.tick(now_ms);
        }
        assert!(dispatcher.check_lease(0, lease).is_ok(), "the worker can still settle the suspect");
        match report {
            Some(state) => dispatcher.check_isolation(&status(state, 0), 60_000),
            None => dispatcher.extend(0, lease, 63_000, 60_000),
        }
        expire_leases(&mut dispatcher);
        assert!(dispatcher.take_dead_letters().is_empty(), "{report:?}");
    }
}

#[test]
fn suspects_are_withheld_from_other_clients_for_a_minute_after_the_last_request_of_a_worker() {
    let mut leader = leader_with_suspects();
    let record = leader.receive(&status(WorkerState::Working, 0), 1, 0).0.remove(0);
    leader.dispatcher.extend(record.offset, record.lease, 600_000, 0);
    for now_ms in (0..=60_000).step_by(10_000) {
        leader.tick(now_ms);
        assert_eq!(leader.dispatcher.is_ready(), now_ms == 60_000, "{now_ms}");
    }
}

#[test]
fn a_suspect_that_was_killed_alone_backs_off_and_then_waits_like_any_other() {
    let mut leader = leader_with_suspects();
    leader.dispatcher.set_max_attempts(0);
    leader.dispatcher.set_crash_policy(Backoff { first_ms: 20_000, max_ms: 20_000 }, true);
    start_suspect(&mut leader.dispatcher);
    let expiry_ms = expire_leases(&mut leader.dispatcher);
    let due_ms = leader.dispatcher.next_event_ms().unwrap();
    assert!((10_000..=20_000).contains(&(due_ms - expiry_ms)));
    assert_eq!(leader.dispatcher.jobs_from(0).next().unwrap().state, JobState::Suspect);
    for (waited_ms, expected) in [(0, vec![2]), (29_000, vec![]), (45_000, vec![0, 1])] {
        leader.tick(due_ms + waited_ms);
        let (records, _) = leader.receive(&status(WorkerState::Working, 600_000), 3, due_ms + waited_ms);
        assert_eq!(records.iter().map(|record| record.offset).collect::<Vec<_>>(), expected, "{waited_ms}");
        for record in records {
            leader.dispatcher.acknowledge(record.offset, record.lease);
        }
    }
}

#[test]
fn suspects_are_stalled_since_the_last_one_was_delivered() {
    let mut leader = leader_with_suspects();
    for (now_ms, since_ms) in [(100, Some(0)), (200, Some(200)), (300, None)] {
        leader.tick(now_ms);
        assert_eq!(leader.registry.stalled_since_ms(), since_ms);
        leader.dispatcher.lease_suspect(&status(WorkerState::Empty, 0), LEASE_MS, now_ms);
    }
}
