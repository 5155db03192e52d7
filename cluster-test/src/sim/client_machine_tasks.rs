//! The clients of the simulated cluster: the recorded workload, which runs on its own machines, the operator,
//! and the final read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, Clock};
use verify::history::HistoryRecorder;
use verify::workload::{
    FinalReadSpec, FinalReadSummary, GroupDrainSpec, QueueDrainSpec, Workload, create_queue, drain_group,
    drain_queue, final_read,
};
use wire::pb;

use super::broker_machine::wall_ms;
use super::fault_kinds::FaultKind;
use super::initial_partition_states::{rotate_leaders, start_mid_batch};
use super::kafka_client::KafkaConsumer;
use super::network_adapters::SimConnector;
use super::optional_workloads::WorkloadContext;
use super::plan::{InitialPartitionState, SimPlan};
use super::reassignments::{stabilize_cluster, wait_for_brokers};
use super::remote_storage::SimBucket;
use super::run_phase_signals::RunPhaseSignals;
use super::sim_cluster::SimCluster;
use super::simulated_operator::SimulatedOperator;
use super::trace::{SimClock, Trace};
use super::workload_kind::WorkloadKind;
use super::workload_plan::{GROUP, REPLICATION_FACTOR, TOPIC};

/// Worker IDs of the client that creates the topic and of the operator. Neither is part of the workload.
const CREATOR_WORKER: u32 = 0;
const OPERATOR_WORKER: u32 = 100_000;
/// Worker ID of the consumer that uses the Kafka protocol.
const KAFKA_WORKER: u32 = 100_010;
/// First worker ID of the auxiliary workloads: late topics, compacted topic, exactly-once transfers and
/// registers.
const AUX_WORKER: u32 = 200_000;
/// Timeouts in simulated time: for all replicas to reach the same end offset after the workload, and for
/// reading one replica.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the consumer group to read all remaining records after its members have left, in simulated
/// time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(40);

/// Timeout in simulated time for draining the queue after its workers have stopped, including delayed
/// records. It is long because, with little data cached in memory, reads return only a few records at a time.
const QUEUE_DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

/// The state shared by all simulated client machines.
#[derive(Debug, Clone)]
pub(super) struct ClientContext {
    pub(super) plan: Arc<SimPlan>,
    pub(super) clock: SimClock,
    pub(super) trace: Trace,
    pub(super) signals: Arc<RunPhaseSignals>,
    pub(super) operator: Arc<SimulatedOperator>,
    pub(super) recorder: HistoryRecorder,
    pub(super) bucket: SimBucket,
}

/// Returns the configuration with which a worker connects to a cluster.
pub(super) fn client_config(
    plan: &SimPlan,
    clock: &SimClock,
    cluster: SimCluster,
    worker: u32,
) -> ClientConfig {
    let clock = clock.clone();
    ClientConfig {
        connect: Arc::new(SimConnector),
        random_seed: Some(plan.derive_seed(0xC11E, u64::from(worker))),
        clock: Clock::from_fn(move || wall_ms(&clock)),
        request_timeout_ms: 2_000,
        keep_alive_ms: 1_000,
        ..ClientConfig::new((1..=plan.nodes).map(|id| cluster.grpc_address(id)))
    }
}

impl ClientContext {
    fn client_config(&self, worker: u32) -> ClientConfig {
        client_config(&self.plan, &self.clock, SimCluster::Original, worker)
    }

    fn workload_context(&self) -> WorkloadContext<'_> {
        WorkloadContext {
            selected: &self.plan.optional_workloads,
            signals: &self.signals,
            trace: &self.trace,
            bucket: &self.bucket,
            client_config: Box::new(|worker| self.client_config(worker)),
        }
    }

    /// The main function of a client machine. Machine 0 also creates the topic, runs the operator and
    /// performs the final read.
    pub(super) async fn run(self, machine: u32) -> turmoil::Result {
        let (signals, mut kafka_consumer) = (self.signals.clone(), None);
        let context = self.workload_context();
        if machine == 0 {
            self.create_topic().await?;
            self.operator.optional.set_up(&context).await;
            kafka_consumer = self.prepare_partitions().await?;
            signals.ready.cancel();
        }
        signals.ready.cancelled().await;
        let clients = self.clone();
        let config = Arc::new(move |worker| clients.client_config(worker));
        let spec = self.plan.workload.spec(machine, self.plan.derive_seed(0x10AD, 0), config);
        let workload = Workload::new(spec, self.recorder.clone())?;
        signals.watch(workload.progress());
        let run_operator = async {
            if machine > 0 {
                return Ok(());
            }
            let (config, stop) = (self.client_config(OPERATOR_WORKER), signals.stop.clone());
            self.operator.clone().run(config, self.recorder.clone(), self.trace.clone(), stop).await
        };
        let consume_kafka = async {
            if let Some(consumer) = kafka_consumer {
                consumer.run(signals.stop.clone()).await;
            }
        };
        let consume_late_topics = async {
            if machine == 0 && self.is_fault_enabled(FaultKind::CreateTopic) {
                self.operator
                    .late_topics
                    .consume(&self.client_config(AUX_WORKER), signals.stop.cancelled())
                    .await;
            }
        };
        let run_compacted = async {
            if machine == 0 && self.is_fault_enabled(FaultKind::Compact) {
                self.operator
                    .compacted
                    .run(&self.client_config(AUX_WORKER + 2), signals.stop.cancelled())
                    .await;
            }
        };
        let run_exactly_once = async {
            if machine == 0 && self.plan.exactly_once {
                let configs = [self.client_config(AUX_WORKER + 4), self.client_config(AUX_WORKER + 5)];
                self.operator.exactly_once.run(&configs, signals.stop.cancelled()).await;
            }
        };
        let others = async {
            tokio::join!(
                run_operator,
                consume_kafka,
                consume_late_topics,
                run_compacted,
                run_exactly_once,
                self.run_registers(machine),
                self.operator.optional.run(&context, machine)
            )
            .0
        };
        let (_, operator_result) = tokio::join!(workload.run(signals.stop.clone()), others);
        operator_result?;
        signals.finished_machines.fetch_add(1, Ordering::Relaxed);
        if machine == 0 {
            signals.start_final_read.cancelled().await;
            signals.set_final_reads(self.run_final_checks().await);
        }
        Ok(())
    }

    async fn run_registers(&self, machine: u32) {
        if self.is_fault_enabled(FaultKind::Compact) {
            let config = self.client_config(AUX_WORKER + 8 + machine);
            Box::pin(self.operator.registers.run(config, machine, self.signals.stop.cancelled())).await;
        }
    }

    /// Puts the partitions into the plan's initial state. Unless that state is `New`, returns a
    /// Kafka-protocol consumer for them.
    async fn prepare_partitions(&self) -> anyhow::Result<Option<KafkaConsumer>> {
        let (client, partitions) =
            (Client::start(self.client_config(KAFKA_WORKER))?, self.plan.workload.partitions);
        let start_offsets = match self.plan.initial_state {
            InitialPartitionState::New => return Ok(None),
            InitialPartitionState::StartsMidBatch => {
                start_mid_batch(&client, &self.recorder, KAFKA_WORKER, partitions).await?
            }
            InitialPartitionState::LeaderChanged => (0..partitions).map(|partition| (partition, 0)).collect(),
        };
        let consumer =
            KafkaConsumer::new(client.clone(), self.recorder.clone(), KAFKA_WORKER, &start_offsets).await;
        if self.plan.initial_state == InitialPartitionState::LeaderChanged {
            rotate_leaders(&client, &self.plan).await;
        }
        self.trace.record(format_args!(
            "initial partition state: {:?}, start offsets {start_offsets:?}",
            self.plan.initial_state
        ));
        Ok(Some(consumer))
    }

    fn is_fault_enabled(&self, kind: FaultKind) -> bool {
        self.plan.faults.kinds.contains_key(&kind)
    }

    async fn create_topic(&self) -> Result<(), ClientError> {
        let admin = Client::start(self.client_config(CREATOR_WORKER))?;
        let workload = &self.plan.workload;
        let config = [
            ("min_insync_replicas".to_owned(), workload.min_insync.to_string()),
            ("retention_ms".to_owned(), self.plan.retention.as_millis().to_string()),
        ];
        if self.plan.is_large_cluster() {
            wait_for_brokers(&admin, self.plan.nodes).await;
        }
        loop {
            let request = pb::CreateTopicRequest {
                name: TOPIC.into(),
                partitions: workload.partitions,
                replication_factor: REPLICATION_FACTOR,
                config: config.clone().into_iter().collect(),
                wait_ms: 10_000,
                ..pb::CreateTopicRequest::default()
            };
            match admin.admin().create_topic(request).await {
                Ok(_) => break,
                // An earlier attempt created the topic, but its response was lost.
                Err(error) if error.code() == wire::error_code::ErrorCode::TopicExists => break,
                Err(error) => self.trace.record(format_args!("create_topic: {error}")),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        if let Some(queue) = &workload.queue {
            create_queue(&admin, queue, &workload.topics(), &self.recorder, CREATOR_WORKER).await?;
        }
        self.trace.record(format_args!("topic created"));
        Ok(())
    }

    /// Waits for the cluster to stabilize, drains the consumer group and the queue, and reads every replica
    /// of every partition into the history.
    async fn run_final_checks(&self) -> Result<FinalReadSummary, String> {
        let topics = self.plan.workload.topics();
        let operator =
            Client::start(self.client_config(OPERATOR_WORKER + 4)).map_err(|error| error.to_string())?;
        let context = self.workload_context();
        // The tiered storage workload deletes a topic, after which the cluster can rebalance its replicas.
        let is_tiered = self.plan.remote_storage.is_some();
        let mut stabilized = if is_tiered { Ok(()) } else { stabilize_cluster(&operator, &self.plan).await };
        self.operator.optional.finish(&context).await;
        if stabilized.is_ok()
            && (is_tiered || self.plan.optional_workloads.contains(&WorkloadKind::PartitionGrowth))
        {
            // New partitions can make the cluster rebalance the replicas that the final read visits.
            stabilized = stabilize_cluster(&operator, &self.plan).await;
        }
        let group = GroupDrainSpec {
            client: self.client_config(OPERATOR_WORKER + 2),
            worker: OPERATOR_WORKER + 2,
            group: GROUP.to_owned(),
            topics: topics.clone(),
            timeout: DRAIN_TIMEOUT,
        };
        let drained = drain_group(&group, &self.recorder).await;
        let late_topics =
            self.operator.late_topics.finish(&self.client_config(AUX_WORKER + 1), DRAIN_TIMEOUT).await;
        let compacted =
            self.operator.compacted.finish(&self.client_config(AUX_WORKER + 3), DRAIN_TIMEOUT).await;
        let exactly_once = match self.plan.exactly_once {
            true => self
                .operator
                .exactly_once
                .finish(&self.client_config(AUX_WORKER + 6), DRAIN_TIMEOUT)
                .await
                .map(drop),
            false => Ok(()),
        };
        let registers =
            self.operator.registers.finish(self.client_config(AUX_WORKER + 7), DRAIN_TIMEOUT).await;
        let registers = registers.map(|summary| self.trace.record(format_args!("registers: {summary}")));
        let checks = stabilized.and(late_topics).and(compacted).and(exactly_once).and(registers);
        let queue_drained = match &self.plan.workload.queue {
            None => Ok(()),
            Some(queue) => {
                let (client, worker) = (self.client_config(OPERATOR_WORKER + 3), OPERATOR_WORKER + 3);
                let queue = Some(queue.clone());
                drain_queue(
                    &QueueDrainSpec { client, worker, queue, timeout: QUEUE_DRAIN_TIMEOUT },
                    &self.recorder,
                )
                .await
            }
        };
        let spec = FinalReadSpec::new(self.client_config(OPERATOR_WORKER + 1), topics);
        let spec = FinalReadSpec { catch_up_timeout: CATCH_UP_TIMEOUT, read_timeout: READ_TIMEOUT, ..spec };
        let final_reads = final_read(&spec, &self.recorder).await.map_err(|error| error.to_string());
        checks.and(drained.and(queue_drained).map_err(|error| error.to_string())).and(final_reads)
    }
}
