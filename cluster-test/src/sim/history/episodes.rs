//! The episodes of a history. Each one begins and ends with a healthy cluster.

use anyhow::{Context as _, Error, Result, ensure};
use wire::pb;
use wire::pb::start_job_request::Order;

use super::cluster::HistoryCluster;
use super::ledger::TOPIC;
use super::{applications, disaster, workload};
use crate::sim::broker_machine::{BrokerPhase, SimBrokerMachine};
use crate::sim::nemesis::{DiskImage, wipe_disk};
use crate::sim::optional_workloads::workload_client::retry;
use crate::sim::random::pick;
use crate::sim::world::CrashKind;

type Episode = (&'static str, fn(&mut HistoryCluster) -> Result<()>);

const POWER_FAILURE: Episode = ("power failure", HistoryCluster::cut_power);
const MISSING_VOLUMES: Episode = ("missing volumes", HistoryCluster::start_without_volumes);
const DISASTER: Episode = ("disaster", disaster::run);
const EPISODES: [Episode; 6] = [
    POWER_FAILURE,
    POWER_FAILURE,
    MISSING_VOLUMES,
    MISSING_VOLUMES,
    ("volume of another broker", HistoryCluster::start_with_foreign_volume),
    ("disk replacements", HistoryCluster::replace_disks),
];

impl HistoryCluster {
    pub(super) fn run_history(&mut self, episodes: u64) -> Result<()> {
        self.wait_until_healthy()?;
        let replicas = self.size.min(3);
        self.run_client(async move |client, _| workload::create_resources(client, replicas).await)?;
        self.spawn_client(workload::write_forever);
        self.spawn_client(applications::run_forever);
        if self.size == 1 {
            self.run_episode(POWER_FAILURE)?;
            self.run_episode(("growth", Self::grow))?;
        }
        (0..episodes).try_for_each(|_| self.run_episode(pick(&self.random, &EPISODES)))?;
        // A recovery would excuse the records that earlier episodes have lost.
        self.check_records()?;
        self.run_client(workload::check_delayed_records)?;
        // Disasters come last, because their topics with two replicas do not allow erasing a disk.
        self.run_episode(DISASTER)?;
        match self.random.range(0..4) {
            0 => self.run_episode(DISASTER),
            1 => self.run_episode(POWER_FAILURE).and_then(|()| self.check_records().map(drop)),
            _ => Ok(()),
        }
    }

    fn run_episode(&mut self, (name, episode): Episode) -> Result<()> {
        self.world.trace.record(format_args!("episode: {name}"));
        episode(self).and_then(|()| self.wait_until_healthy()).context(name)?;
        self.ledger.allows_loss.set(false);
        self.ledger.allows_reuse.set(false);
        let (ledger, count) = (self.ledger.clone(), self.ledger.required_count());
        self.run_until(|_| ledger.required_count() > count + 10)
            .with_context(|| format!("writes after the {name}"))
    }

    /// Adds replicas only to the application's topic.
    fn grow(&mut self) -> Result<()> {
        self.size = self.world.plan.nodes;
        self.world.machines.clone()[1..].iter().for_each(|machine| self.world.start(machine));
        let order = Order::Replicas(pb::SetReplicas { topic: TOPIC.to_owned(), replication_factor: 3 });
        let request = pb::StartJobRequest { order: Some(order), dry_run: false };
        self.run_client(async move |client, _| {
            retry(async || Ok(client.sdk.admin().start_job(request.clone()).await?)).await
        })?;
        (1..=self.size).try_for_each(|id| self.wait_until_erasable(id))
    }

    fn cut_power(&mut self) -> Result<()> {
        let mut machines = self.shuffled_brokers();
        machines.truncate(pick(&self.random, &[1, 2, 5, 5]));
        self.ledger.allows_loss.set(!self.has_fsync);
        // A broker that kept running can be elected without the newest records, and knows of no reason for a gap.
        self.ledger.allows_reuse.set(!self.has_fsync && machines.len() < self.size as usize);
        // Every broker syncs its WAL for a change of the metadata, so all records up to here must survive.
        self.run_for_ms(1_000..1_001)?;
        self.run_client(async |client, _| retry(async || workload::try_change_metadata(client).await).await)?;
        self.run_for_ms(1_000..1_001)?;
        self.ledger.writes_large_records.set(true);
        self.run_for_ms(0..3_000)?;
        // The unsynced writes of a killed process are still at risk after the next start.
        let kinds = [CrashKind::Kill, CrashKind::PowerLoss];
        for kind in &kinds[pick(&self.random, &[0, 1, 1])..] {
            machines.iter().for_each(|machine| self.world.crash(machine, *kind));
            self.ledger.writes_large_records.set(false);
            for machine in &machines {
                self.world.start(machine);
                self.run_for_ms(0..pick(&self.random, &[1, 300, 3_000]))?;
            }
        }
        Ok(())
    }

    /// One or two brokers start with empty directories, and then get their volumes back.
    fn start_without_volumes(&mut self) -> Result<()> {
        let mut machines = self.shuffled_brokers();
        machines.truncate(pick(&self.random, &[1, 2]));
        machines.iter().try_for_each(|machine| self.wait_until_erasable(machine.id))?;
        let volumes =
            machines.iter().map(|machine| self.remove_volume(machine)).collect::<Result<Vec<_>>>()?;
        machines.iter().for_each(|machine| self.world.start(machine));
        self.run_for_ms(0..8_000)?;
        let mut waiting: Vec<_> = machines.iter().zip(volumes).collect();
        // A broker that has joined has new replicas, which the cluster may need by now.
        while !waiting.is_empty() {
            let ids: Vec<u32> = waiting.iter().map(|(machine, _)| machine.id).collect();
            let index = if machines.len() == 2 && self.size > 3 { self.next_to_restore(&ids)? } else { 0 };
            let (machine, volume) = waiting.remove(index);
            self.restart_with(machine, volume)?;
        }
        Ok(())
    }

    /// Returns the position of a broker that has not joined, or else waits until the first one can be erased.
    fn next_to_restore(&mut self, ids: &[u32]) -> Result<usize> {
        let has_joined = |id: &u32| {
            self.world.machine(*id).mirror_layer().is_some_and(|layer| layer.watch().borrow().is_formed())
        };
        ids.iter()
            .position(|id| !has_joined(id))
            .map_or_else(|| self.wait_until_erasable(ids[0]).map(|()| 0), Ok)
    }

    fn start_with_foreign_volume(&mut self) -> Result<()> {
        let machines = self.shuffled_brokers();
        let (machine, foreign) = (&machines[0], DiskImage::from_machine(&machines[1]).map_err(Error::msg)?);
        let own = self.remove_volume(machine)?;
        self.restart_with(machine, foreign)?;
        self.run_until(|_| machine.phase() != BrokerPhase::Starting)?;
        let phase = format!("{:?}", machine.phase());
        ensure!(
            phase.contains("belongs to broker"),
            "{} must refuse the volume, but is {phase}",
            machine.name
        );
        self.restart_with(machine, own)
    }

    /// Erases one broker after another, each as soon as the cluster allows it.
    fn replace_disks(&mut self) -> Result<()> {
        for machine in self.shuffled_brokers().iter().take(3) {
            self.wait_until_erasable(machine.id)?;
            self.remove_volume(machine)?;
            self.world.start(machine);
        }
        Ok(())
    }

    fn wait_until_erasable(&mut self, id: u32) -> Result<()> {
        let request = pb::CheckBrokerStopRequest { id, erase: true, allow_downtime: false };
        self.run_client(async move |client, _| {
            retry(async || {
                let check = client.sdk.admin().check_broker_stop(request).await?;
                ensure!(check.safe, "broker {id} cannot be erased: {:?}", check.reasons);
                Ok(())
            })
            .await
        })
    }

    fn remove_volume(&mut self, machine: &SimBrokerMachine) -> Result<DiskImage> {
        self.world.crash(machine, CrashKind::Kill);
        let volume = DiskImage::from_machine(machine).map_err(Error::msg)?;
        wipe_disk(&self.world, machine);
        Ok(volume)
    }

    fn restart_with(&mut self, machine: &SimBrokerMachine, volume: DiskImage) -> Result<()> {
        self.world.crash(machine, CrashKind::Kill);
        volume.replace_disk(&self.world, machine).map_err(Error::msg)?;
        self.world.start(machine);
        Ok(())
    }
}
