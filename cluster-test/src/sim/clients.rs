//! The clients of the simulated cluster: the recorded workload, which runs on its own machines, the operator,
//! and the final read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, Clock};
use verify::history::Recorder;
use verify::workload::{
    DrainSpec, EmptySpec, FinalReadSpec, FinalReads, Workload, drain, empty, final_read, open_queue,
};
use wire::pb;

use super::beginning::{Beginning, begin_inside, lead_empty};
use super::fault::FaultKind;
use super::kafka::Reader;
use super::load::{GROUP, TOPIC};
use super::machine::{grpc_address, wall_ms};
use super::net::SimConnect;
use super::operator::Operator;
use super::orders::calm;
use super::plan::Plan;
use super::stage::Stage;
use super::trace::{SimClock, Trace};

/// Worker IDs of the client that creates the topic and of the operator. Neither is part of the workload.
const CREATOR: u32 = 0;
const OPERATOR: u32 = 100_000;
/// Worker ID of the consumer that uses the Kafka protocol.
const KAFKA: u32 = 100_010;
/// First worker ID of the auxiliary workloads: late topics, compacted topic and exactly-once transfers.
const LATER: u32 = 200_000;
/// Replication factor of every topic.
pub(super) const REPLICAS: u32 = 3;
/// Timeouts in simulated time: for all replicas to reach the same end offset after the workload, and for
/// reading one replica.
const CATCH_UP: Duration = Duration::from_secs(20);
const READ: Duration = Duration::from_secs(20);
/// Timeout for the consumer group to read all remaining records after its members have left, in simulated
/// time.
const DRAIN: Duration = Duration::from_secs(40);

/// Timeout in simulated time for draining the queue after its workers have stopped, including delayed
/// records. It is long because, with little data cached in memory, reads return only a few records at a time.
const EMPTY: Duration = Duration::from_secs(300);

/// The state shared by all simulated client machines.
#[derive(Debug, Clone)]
pub(super) struct Clients {
    pub(super) plan: Arc<Plan>,
    pub(super) clock: SimClock,
    pub(super) trace: Trace,
    pub(super) stage: Arc<Stage>,
    pub(super) operator: Arc<Operator>,
    pub(super) recorder: Recorder,
}

impl Clients {
    fn config(&self, worker: u32) -> ClientConfig {
        let clock = self.clock.clone();
        ClientConfig {
            connect: Arc::new(SimConnect),
            random_seed: Some(self.plan.derive(0xC11E, u64::from(worker))),
            clock: Clock::from_fn(move || wall_ms(&clock)),
            request_timeout_ms: 2_000,
            keep_alive_ms: 1_000,
            ..ClientConfig::new((1..=self.plan.nodes).map(grpc_address))
        }
    }

    /// The main function of a client machine. Machine 0 also creates the topic, runs the operator and
    /// performs the final read.
    pub(super) async fn run(self, machine: u32) -> turmoil::Result {
        let (stage, mut kafka) = (self.stage.clone(), None);
        if machine == 0 {
            self.create_topic().await?;
            kafka = self.begin().await?;
            stage.ready.cancel();
        }
        stage.ready.cancelled().await;
        let clients = self.clone();
        let config = Arc::new(move |worker| clients.config(worker));
        let spec = self.plan.load.spec(machine, self.plan.derive(0x10AD, 0), config);
        let workload = Workload::new(spec, self.recorder.clone())?;
        stage.watch(workload.progress());
        let operate = async {
            if machine > 0 {
                return Ok(());
            }
            let (config, stop) = (self.config(OPERATOR), stage.stop.clone());
            self.operator.clone().run(config, self.recorder.clone(), self.trace.clone(), stop).await
        };
        let read = async {
            if let Some(reader) = kafka {
                reader.run(stage.stop.clone()).await;
            }
        };
        let read_later = async {
            if machine == 0 && self.has(FaultKind::CreateTopic) {
                self.operator.later.read(&self.config(LATER), stage.stop.cancelled()).await;
            }
        };
        let use_keys = async {
            if machine == 0 && self.has(FaultKind::Compact) {
                self.operator.keyed.run(&self.config(LATER + 2), stage.stop.cancelled()).await;
            }
        };
        let transfer = async {
            if machine == 0 && self.plan.transfers {
                let configs = [self.config(LATER + 4), self.config(LATER + 5)];
                self.operator.transfers.run(&configs, stage.stop.cancelled()).await;
            }
        };
        let others = async { tokio::join!(operate, read, read_later, use_keys, transfer).0 };
        let (_, operated) = tokio::join!(workload.run(stage.stop.clone()), others);
        operated?;
        stage.ended.fetch_add(1, Ordering::Relaxed);
        if machine == 0 {
            stage.last_look.cancelled().await;
            stage.set_final_reads(self.look().await);
        }
        Ok(())
    }

    /// Puts the partitions into the plan's initial state. Unless that state is `New`, returns a
    /// Kafka-protocol consumer for them.
    async fn begin(&self) -> anyhow::Result<Option<Reader>> {
        let (client, partitions) = (Client::start(self.config(KAFKA))?, self.plan.load.partitions);
        let starts = match self.plan.beginning {
            Beginning::New => return Ok(None),
            Beginning::InsideBatch => begin_inside(&client, (&self.recorder, KAFKA), partitions).await?,
            Beginning::Led => (0..partitions).map(|part| (part, 0)).collect(),
        };
        let reader = Reader::begin(client.clone(), (self.recorder.clone(), KAFKA), &starts).await;
        if self.plan.beginning == Beginning::Led {
            lead_empty(&client, &self.plan).await;
        }
        self.trace.note(format_args!(
            "initial partition state: {:?}, start offsets {starts:?}",
            self.plan.beginning
        ));
        Ok(Some(reader))
    }

    fn has(&self, kind: FaultKind) -> bool {
        self.plan.faults.kinds.contains_key(&kind)
    }

    async fn create_topic(&self) -> Result<(), ClientError> {
        let admin = Client::start(self.config(CREATOR))?;
        let load = &self.plan.load;
        let config = [
            ("min_insync_replicas".to_owned(), load.min_insync.to_string()),
            ("retention_ms".to_owned(), self.plan.retention.as_millis().to_string()),
        ];
        loop {
            let request = pb::CreateTopicRequest {
                name: TOPIC.into(),
                partitions: load.partitions,
                replication_factor: REPLICAS,
                config: config.clone().into_iter().collect(),
                wait_ms: 10_000,
                ..pb::CreateTopicRequest::default()
            };
            match admin.admin().create_topic(request).await {
                Ok(_) => break,
                // An earlier attempt created the topic, but its response was lost.
                Err(error) if error.code() == wire::error_code::ErrorCode::TopicExists => break,
                Err(error) => self.trace.note(format_args!("create_topic: {error}")),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        if let Some(queue) = &load.queue {
            open_queue(&admin, queue, &load.topics(), (&self.recorder, CREATOR)).await?;
        }
        self.trace.note(format_args!("topic created"));
        Ok(())
    }

    /// Waits for the cluster to stabilize, drains the consumer group and the queue, and reads every replica
    /// of every partition into the history.
    async fn look(&self) -> Result<FinalReads, String> {
        let topics = self.plan.load.topics();
        let operator = Client::start(self.config(OPERATOR + 4)).map_err(|error| error.to_string())?;
        let calmed = calm(&operator, &self.plan).await;
        let group = DrainSpec {
            client: self.config(OPERATOR + 2),
            worker: OPERATOR + 2,
            group: GROUP.to_owned(),
            topics: topics.clone(),
            patience: DRAIN,
        };
        let drained = drain(&group, &self.recorder).await;
        let read = self.operator.later.finish(&self.config(LATER + 1), DRAIN).await;
        let followed = self.operator.keyed.finish(&self.config(LATER + 3), DRAIN).await;
        let transferred = match self.plan.transfers {
            true => self.operator.transfers.finish(&self.config(LATER + 6), DRAIN).await.map(drop),
            false => Ok(()),
        };
        let calmed = calmed.and(read).and(followed).and(transferred);
        let emptied = match &self.plan.load.queue {
            None => Ok(()),
            Some(queue) => {
                let (client, worker) = (self.config(OPERATOR + 3), OPERATOR + 3);
                let queue = Some(queue.clone());
                empty(&EmptySpec { client, worker, queue, patience: EMPTY }, &self.recorder).await
            }
        };
        let spec = FinalReadSpec::new(self.config(OPERATOR + 1), topics);
        let spec = FinalReadSpec { catch_up: CATCH_UP, read: READ, ..spec };
        let read = final_read(&spec, &self.recorder).await.map_err(|error| error.to_string());
        calmed.and(drained.and(emptied).map_err(|error| error.to_string())).and(read)
    }
}
