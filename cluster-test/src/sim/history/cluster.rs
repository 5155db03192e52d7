//! Steps the cluster of a history, and runs the operator's requests against it.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use engine::runtime::Random;

use super::ledger::{RecordLedger, Records};
use super::{applications, workload};
use crate::sim::broker_machine::{BrokerPhase, ExitReason, SimBrokerMachine};
use crate::sim::client_machine_tasks::client_config;
use crate::sim::optional_workloads::workload_client::WorkloadClient;
use crate::sim::sim_cluster::SimCluster;
use crate::sim::world::{CrashKind, World};

/// Every wait ends within this simulated time.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Parts of the reasons for which brokers restart themselves after a recovery of the metadata.
const RESTART_REASONS: [&str; 2] = ["was declared lost", "the cluster was recovered"];

pub(in crate::sim) struct HistoryCluster {
    pub(in crate::sim) world: World,
    pub(in crate::sim) random: Random,
    pub(super) ledger: Rc<RecordLedger>,
    /// The number of brokers that have been added so far.
    pub(in crate::sim) size: u32,
    pub(super) has_fsync: bool,
    client_count: u32,
}

impl HistoryCluster {
    pub(in crate::sim) fn new(mut world: World, random: Random, size: u32, has_fsync: bool) -> Self {
        for machine in world.machines.clone() {
            machine.state().skips_fsync = !has_fsync;
            if machine.id > size {
                world.crash(&machine, CrashKind::Kill);
            }
        }
        Self { world, random, ledger: Rc::default(), size, has_fsync, client_count: 0 }
    }

    /// Returns the brokers of the cluster in random order.
    pub(in crate::sim) fn shuffled_brokers(&self) -> Vec<Arc<SimBrokerMachine>> {
        let mut machines: Vec<_> = (1..=self.size).map(|id| self.world.machine(id)).collect();
        machines.sort_by_cached_key(|_| self.random.u64());
        machines
    }

    /// Fails if a client observes a violation, or if a broker exits for another reason than a recovery.
    pub(in crate::sim) fn run_until(&mut self, condition: impl Fn(&World) -> bool) -> Result<()> {
        let deadline = self.world.elapsed() + TIMEOUT;
        while !condition(&self.world) {
            for machine in self.world.machines.clone() {
                match machine.phase() {
                    BrokerPhase::Exited(ExitReason::Fatal(reason))
                        if self.ledger.is_in_disaster.get()
                            && RESTART_REASONS.iter().any(|part| reason.contains(part)) =>
                    {
                        self.world.start(&machine);
                    }
                    BrokerPhase::Exited(reason) => bail!("{} exited: {reason:?}", machine.name),
                    _ => {}
                }
            }
            ensure!(self.world.elapsed() < deadline, "no progress within {TIMEOUT:?}");
            self.world.step()?;
            self.ledger.check()?;
        }
        Ok(())
    }

    pub(in crate::sim) fn run_for_ms(&mut self, range: std::ops::Range<u64>) -> Result<()> {
        let end = self.world.elapsed() + Duration::from_millis(self.random.range(range));
        self.run_until(|world| world.elapsed() >= end)
    }

    /// Starts `task` on a new client machine, and returns the place for its result.
    pub(in crate::sim) fn spawn_client<T: 'static>(
        &mut self,
        task: impl AsyncFnOnce(&WorkloadClient, &RecordLedger) -> Result<T> + 'static,
    ) -> Rc<RefCell<Option<Result<T>>>> {
        self.client_count += 1;
        let config =
            client_config(&self.world.plan, &self.world.clock, SimCluster::Original, self.client_count);
        let (outcome, ledger) = (Rc::new(RefCell::new(None)), self.ledger.clone());
        let sender = outcome.clone();
        self.world.sim.client(format!("client-{}", self.client_count), async move {
            sender.replace(Some(Box::pin(task(&WorkloadClient::new(config)?, &ledger)).await));
            Ok(())
        });
        outcome
    }

    pub(in crate::sim) fn run_client<T: 'static>(
        &mut self,
        task: impl AsyncFnOnce(&WorkloadClient, &RecordLedger) -> Result<T> + 'static,
    ) -> Result<T> {
        let outcome = self.spawn_client(task);
        self.run_until(|_| outcome.borrow().is_some())?;
        outcome.take().context("the client has no result")?
    }

    /// Checks that every required record is stored and reaches every reader. Returns all readable records.
    pub(super) fn check_records(&mut self) -> Result<Records> {
        let required = self.ledger.required();
        let readable = self.run_client(workload::read_all)?;
        self.run_client(async move |_, ledger| applications::check_deliveries(ledger, &required).await)?;
        Ok(readable)
    }

    /// Waits until every broker reports a healthy cluster, and a scrub finds the replicas equal.
    pub(in crate::sim) fn wait_until_healthy(&mut self) -> Result<()> {
        let deadline = self.world.elapsed() + TIMEOUT;
        for machine in self.world.machines.clone().iter().take(self.size as usize) {
            loop {
                machine.state().requested_scrub = (machine.id == self.size).then(Default::default);
                machine.health_request.notify_one();
                self.run_until(|_| machine.state().health_problems.is_some())?;
                let problems = machine.state().health_problems.take().unwrap_or_default();
                if problems.is_empty() {
                    break;
                }
                ensure!(self.world.elapsed() < deadline, "{} is not healthy: {problems:?}", machine.name);
                self.run_for_ms(500..1_000)?;
            }
        }
        Ok(())
    }
}
