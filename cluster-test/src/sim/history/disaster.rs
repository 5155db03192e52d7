//! A disaster: most brokers are lost, an operator recovers the cluster, and the lost brokers return.
//!
//! Usually the survivor was down before, and has missed records, a new topic and a move of replicas. The lost brokers
//! return in random order, before or after the partitions are recovered, with their old disks or with empty ones.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use wire::ids::BrokerId;
use wire::pb;
use wire::pb::start_job_request::Order;

use super::applications::{self, RecordedTransaction};
use super::cluster::HistoryCluster;
use super::ledger::{RecordLedger, Records, TOPIC, summarize};
use super::recovery_operator::RecoveryOperator;
use super::{returned_disks, workload};
use crate::sim::broker_machine::SimBrokerMachine;
use crate::sim::nemesis::wipe_disk;
use crate::sim::optional_workloads::workload_client::{WorkloadClient, retry};
use crate::sim::random::pick;
use crate::sim::sim_cluster::SimCluster;
use crate::sim::world::CrashKind;

/// The ID of the transaction that stays open throughout half of the disasters.
const LONG_TRANSACTION: &str = "long";
/// The disaster interrupts a move that takes longer.
const MOVE_TIMEOUT: Duration = Duration::from_secs(8);
const QUARANTINE_TIMEOUT: Duration = Duration::from_secs(20);

struct LostBroker {
    machine: Arc<SimBrokerMachine>,
    /// The acknowledged records on its disk, or `None` if it returns with an empty disk.
    records: Option<Records>,
}

struct Disaster<'a> {
    cluster: &'a mut HistoryCluster,
    operator: Rc<RecoveryOperator>,
    transaction: Option<RecordedTransaction>,
    /// The topic that was created while the survivor was down.
    late_topic: Option<String>,
}

pub(super) fn run(cluster: &mut HistoryCluster) -> Result<()> {
    let operator = Rc::new(RecoveryOperator::new(cluster.world.trace.clone()));
    let result = Disaster { cluster, operator: operator.clone(), transaction: None, late_topic: None }.run();
    result.map_err(|error| anyhow!("{error:#} (after: {})", operator.notes.borrow().join("; ")))
}

impl Disaster<'_> {
    fn run(&mut self) -> Result<()> {
        self.cluster.ledger.is_in_disaster.set(true);
        let controller = self.prepare().context("preparation")?;
        let mut others = self.cluster.shuffled_brokers();
        let survivor = self.cluster.world.machine(pick(&self.cluster.random, &[controller, others[0].id]));
        others.retain(|machine| machine.id != survivor.id);
        let is_outdated = self.cluster.random.range(0..5) > 0;
        self.operator
            .note(format!("controller {controller}, survivor {}, outdated: {is_outdated}", survivor.id));
        if is_outdated {
            self.run_without(&survivor).context("outage of the survivor")?;
        }
        // If only some of five brokers are lost, the metadata and some partitions can keep their majorities.
        others.truncate(pick(&self.cluster.random, &[2, 3, usize::MAX, usize::MAX, usize::MAX]));
        let lost = self.lose(others)?;
        if is_outdated {
            self.cluster.world.start(&survivor);
        }
        self.recover(&lost)?;
        self.cluster.ledger.is_in_disaster.set(false);
        self.end_transaction(survivor.name.clone()).context("end of the open transaction")?;
        self.check_outcome(lost)
    }

    /// Runs a step on a new client machine.
    fn operate<T: 'static>(
        &mut self,
        step: impl AsyncFnOnce(&RecoveryOperator, &WorkloadClient, &RecordLedger) -> Result<T> + 'static,
    ) -> Result<T> {
        let operator = self.operator.clone();
        self.cluster.run_client(async move |client, ledger| step(&operator, client, ledger).await)
    }

    /// Creates a topic, may open a transaction, and returns the controller.
    fn prepare(&mut self) -> Result<u32> {
        let topic = format!("early-{}", self.cluster.world.elapsed().as_secs());
        let (transaction, controller) = self.cluster.run_client(async move |client, ledger| {
            workload::create_topic_with_two_replicas(client, ledger, &topic).await?;
            let open = async || {
                let mut transaction = RecordedTransaction::begin(client, ledger, LONG_TRANSACTION).await?;
                transaction.write(client, ledger).await.map(|()| transaction)
            };
            let transaction = if client.random.range(0..2) == 0 { Some(retry(open).await?) } else { None };
            // Every broker learns of the topic, and of the outcomes of earlier transactions.
            client.sleep_ms(1_500..2_000).await;
            let admin = client.sdk.admin();
            let controller =
                retry(async || admin.metadata(Vec::new()).await?.controller_id.context("no controller"));
            Ok((transaction, controller.await?))
        })?;
        self.transaction = transaction;
        Ok(controller)
    }

    fn crash(&mut self, machine: &SimBrokerMachine) {
        // Without fsync, a power failure would lose records that no recovery can report.
        let loses_power = self.cluster.has_fsync && self.cluster.random.range(0..2) == 0;
        self.cluster.world.crash(machine, if loses_power { CrashKind::PowerLoss } else { CrashKind::Kill });
    }

    fn run_without(&mut self, survivor: &SimBrokerMachine) -> Result<()> {
        self.crash(survivor);
        let (survivor, mut transaction) = (survivor.id, self.transaction.take());
        let mut others = Vec::from_iter(self.cluster.shuffled_brokers().iter().map(|machine| machine.id));
        others.retain(|id| *id != survivor);
        // Until then, the survivor could get a replica of the new topic.
        let witness =
            self.cluster.world.machine(others[0]).mirror_layer().context("no broker is running")?.watch();
        self.cluster
            .run_until(|_| witness.borrow().broker(BrokerId(survivor)).is_some_and(|broker| broker.fenced))?;
        let topic =
            self.late_topic.insert(format!("late-{}", self.cluster.world.elapsed().as_secs())).clone();
        self.transaction = self.operate(async move |operator, client, ledger| {
            workload::create_topic_with_two_replicas(client, ledger, &topic).await?;
            if let Some(targets) = others.get(..3) {
                operator.note(move_partition(client, survivor, targets).await?);
            }
            if let Some(open) = &mut transaction
                && open.kafka.find_coordinator(&SimCluster::Original.host_name(others[0])).await.is_ok()
            {
                let is_written = open.write(client, ledger).await.is_ok();
                operator.note(format!("open transaction extended: {is_written}"));
            }
            client.sleep_ms(500..2_000).await;
            Ok(transaction)
        })?;
        Ok(())
    }

    fn lose(&mut self, machines: Vec<Arc<SimBrokerMachine>>) -> Result<Vec<LostBroker>> {
        let replicas = self.cluster.run_client(async |client, _| {
            let request = pb::DescribePartitionsRequest::default;
            retry(async || Ok(client.sdk.admin().describe_partitions(request()).await?.replicas)).await
        })?;
        // A replica can apply a record before its own write of that record is complete.
        self.cluster.run_for_ms(100..200)?;
        self.operator.note(format!("lost {:?}", Vec::from_iter(machines.iter().map(|machine| machine.id))));
        let mut lost = Vec::new();
        for machine in machines {
            self.crash(&machine);
            let records = if self.cluster.random.range(0..3) == 0 {
                wipe_disk(&self.cluster.world, &machine);
                None
            } else {
                Some(returned_disks::select_stored(&machine, &replicas, self.cluster.ledger.required())?)
            };
            lost.push(LostBroker { machine, records });
        }
        Ok(lost)
    }

    fn recover(&mut self, lost: &[LostBroker]) -> Result<()> {
        let is_running = |id: &u32| lost.iter().all(|broker| broker.machine.id != *id);
        let running = Vec::from_iter((1..=self.cluster.size).filter(is_running));
        self.cluster.run_for_ms(2_000..4_000)?;
        self.operate(async move |operator, client, _| operator.recover_metadata(client, &running).await)
            .context("recovery of the metadata")?;
        let early_count = pick(&self.cluster.random, &[0, 0, 1, 1, 2, lost.len()]);
        for (index, LostBroker { machine, records }) in lost.iter().enumerate() {
            if index == early_count {
                self.operate(async |operator, client, ledger| {
                    // A partition without a surviving replica has to wait for its brokers.
                    let _ = operator.recover_partitions(client, ledger).await;
                    client.sleep_ms(0..3_000).await;
                    Ok(())
                })?;
            }
            let disk = if records.is_some() { "its old" } else { "an empty" };
            self.operator.note(format!("broker {} returns with {disk} disk", machine.id));
            self.cluster.world.start(machine);
            // Brokers that reach each other before they reach the recovered cluster would continue the old one.
            self.cluster.run_for_ms(1_000..4_000)?;
        }
        self.operate(async |operator, client, ledger| operator.recover_until_healthy(client, ledger).await)
            .context("recovery of the partitions")?;
        self.cluster.wait_until_healthy()
    }

    /// The cluster may refuse to commit the transaction. Otherwise it must have all its records.
    fn end_transaction(&mut self, host: String) -> Result<()> {
        let Some(mut transaction) = self.transaction.take() else { return Ok(()) };
        self.operate(async move |operator, client, ledger| {
            transaction.kafka.find_coordinator(&host).await?;
            let result = transaction.end(ledger).await.map_err(|error| error.to_string());
            operator.note(format!("open transaction ended: {result:?}"));
            retry(async || RecordedTransaction::begin(client, ledger, LONG_TRANSACTION).await.map(drop)).await
        })
    }

    fn check_outcome(&mut self, lost: Vec<LostBroker>) -> Result<()> {
        let late_topic = self.late_topic.take().filter(|_| self.operator.may_lack_metadata.get());
        self.cluster.run_client(async move |client, ledger| {
            let topics = retry(async || Ok(client.sdk.admin().metadata(Vec::new()).await?.topics)).await?;
            for (name, _) in ledger.partitions() {
                if topics.iter().all(|topic| topic.name != name) {
                    ensure!(late_topic.as_ref() == Some(&name), "topics-kept: {name} is lost");
                    ledger.on_topic_lost(&name);
                }
            }
            applications::wait_for_commit(ledger).await
        })?;
        let readable = self.cluster.check_records()?;
        let deadline = self.cluster.world.elapsed() + QUARANTINE_TIMEOUT;
        for LostBroker { machine, records } in lost {
            let mut records = records.unwrap_or_default();
            records.retain(|location, _| !readable.contains_key(location));
            // A record of a transaction can be unreadable although the cluster still stores it.
            records.retain(|_, id| !self.cluster.ledger.committed.borrow().contains(id));
            self.operator.note(format!("broker {} had {} lost records", machine.id, records.len()));
            loop {
                returned_disks::remove_quarantined(&machine, &mut records)?;
                if records.is_empty() {
                    break;
                }
                ensure!(
                    self.cluster.world.elapsed() < deadline,
                    "lost-records-quarantined: the quarantine of {} lacks {}",
                    machine.name,
                    summarize(&records)
                );
                self.cluster.run_for_ms(4_000..5_000)?;
            }
        }
        Ok(())
    }
}

/// Moves a partition, and describes the outcome. The cluster refuses to move one with a replica on the survivor.
async fn move_partition(client: &WorkloadClient, survivor: u32, targets: &[u32]) -> Result<String> {
    let admin = client.sdk.admin();
    let partitions = async || {
        Ok(admin.metadata(vec![TOPIC.to_owned()]).await?.topics.pop().unwrap_or_default().partitions)
    };
    let chosen = retry(partitions).await?.into_iter().min_by_key(|found| found.replicas.contains(&survivor));
    let pb::PartitionInfo { partition, replicas, .. } = chosen.context("the topic is unknown")?;
    let order =
        Order::Move(pb::MovePartition { topic: TOPIC.to_owned(), partition, brokers: targets.to_vec() });
    // The cluster may be moving the partition by itself.
    if let Err(error) = admin.start_job(pb::StartJobRequest { order: Some(order), dry_run: false }).await {
        return Ok(format!("{TOPIC}/{partition} not moved: {error}"));
    }
    let moved = retry(async || {
        let current = partitions().await?.into_iter().find(|found| found.partition == partition);
        ensure!(
            current.is_some_and(|found| found.replicas.iter().all(|id| targets.contains(id))),
            "still moving"
        );
        Ok(())
    });
    let is_complete = tokio::time::timeout(MOVE_TIMEOUT, moved).await.is_ok();
    Ok(format!("{TOPIC}/{partition} moved from {replicas:?} to {targets:?}, complete: {is_complete}"))
}
