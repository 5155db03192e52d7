//! Random admin operations that move replicas: reassigning partitions, draining, removing and undraining
//! brokers, and changing the replication factor.

use std::time::Duration;

use client::{Client, ClientError};
use engine::runtime::Random;
use wire::pb;
use wire::pb::start_job_request::Order;

use super::plan::SimPlan;
use super::random::pick;
use super::workload_plan::{REPLICATION_FACTOR, TOPIC};

/// Timeout for all reassignments to finish, in simulated time.
const STABILIZE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between two checks of the cluster state, in simulated time.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Number of consecutive checks that must find no pending work. One is not enough, because the cluster only
/// plans reassignments every few seconds.
const REQUIRED_STABLE_POLLS: u32 = 20;

/// An admin operation that starts or reverts a reassignment.
#[derive(Debug, Clone)]
pub(super) enum ReassignmentAction {
    /// Starts a reassignment job.
    StartJob(Order),
    /// Puts a draining broker back into service.
    Undrain(u32),
    /// Cancels the newest running job.
    CancelJob,
}

impl ReassignmentAction {
    /// Generates a random action, which may be invalid. The cluster must reject invalid ones.
    pub(super) fn generate(random: &Random, plan: &SimPlan) -> Self {
        let broker = || u32::try_from(random.range(1..u64::from(plan.nodes) + 1)).unwrap_or(1);
        let topic = || TOPIC.to_owned();
        match random.range(0..12) {
            0..=3 => {
                let partition = random.range(0..u64::from(plan.workload.partitions));
                let mut brokers: Vec<u32> = (1..=plan.nodes).collect();
                while brokers.len() > REPLICATION_FACTOR as usize {
                    brokers.remove(usize::try_from(random.range(0..brokers.len() as u64)).unwrap_or(0));
                }
                let rotation = usize::try_from(random.range(0..brokers.len() as u64)).unwrap_or(0);
                brokers.rotate_left(rotation);
                let partition = u32::try_from(partition).unwrap_or(0);
                Self::StartJob(Order::Move(pb::MovePartition { topic: topic(), partition, brokers }))
            }
            4..=5 => Self::StartJob(Order::DrainBroker(broker())),
            6..=7 => Self::Undrain(broker()),
            8 => Self::StartJob(Order::RemoveBroker(broker())),
            9 => {
                let replication_factor = pick(random, &[REPLICATION_FACTOR, 4, 5]);
                Self::StartJob(Order::Replicas(pb::SetReplicas { topic: topic(), replication_factor }))
            }
            10 => Self::StartJob(Order::Rebalance(pb::Rebalance {})),
            _ => Self::CancelJob,
        }
    }

    /// Submits the action without waiting for the resulting job to finish.
    pub(super) async fn submit(&self, client: &Client) -> Result<(), ClientError> {
        let admin = client.admin();
        match self {
            Self::StartJob(job_spec) => {
                let request = pb::StartJobRequest { order: Some(job_spec.clone()), dry_run: false };
                admin.start_job(request).await.map(drop)
            }
            Self::Undrain(id) => {
                admin.undrain_broker(pb::UndrainBrokerRequest { id: *id, dry_run: false }).await.map(drop)
            }
            Self::CancelJob => {
                let jobs = admin.list_jobs(pb::ListJobsRequest {}).await?.jobs;
                match jobs.iter().find(|job| job.number > 0 && job.state == "running") {
                    Some(job) => cancel_job(client, job.number).await,
                    None => Ok(()),
                }
            }
        }
    }
}

async fn cancel_job(client: &Client, job_number: u64) -> Result<(), ClientError> {
    client.admin().cancel_job(pb::CancelJobRequest { number: job_number, dry_run: false }).await.map(drop)
}

/// Waits until `count` brokers have registered, so that a new topic is spread over all of them.
pub(super) async fn wait_for_brokers(client: &Client, count: u32) {
    let admin = client.admin();
    let is_complete = |response: pb::ListBrokersResponse| response.brokers.len() >= count as usize;
    while !admin.list_brokers(pb::ListBrokersRequest {}).await.is_ok_and(is_complete) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reverts all admin actions, restores the topic's replication factor, and waits until no reassignment is
/// running.
pub(super) async fn stabilize_cluster(client: &Client, plan: &SimPlan) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + STABILIZE_TIMEOUT;
    let (mut stable_polls, mut last_status) = (0, String::new());
    while stable_polls < REQUIRED_STABLE_POLLS {
        if tokio::time::Instant::now() >= deadline {
            return Err(format!("the cluster did not stabilize within {STABILIZE_TIMEOUT:?}: {last_status}"));
        }
        match stabilize_step(client, plan).await {
            Ok(None) => stable_polls += 1,
            Ok(Some(pending)) => (stable_polls, last_status) = (0, pending),
            Err(error) => (stable_polls, last_status) = (0, error.to_string()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Takes one step toward a stable cluster. Returns a description of what is still pending, or `None` if
/// nothing is.
async fn stabilize_step(client: &Client, plan: &SimPlan) -> Result<Option<String>, ClientError> {
    let admin = client.admin();
    let brokers = admin.list_brokers(pb::ListBrokersRequest {}).await?.brokers;
    if let Some(broker) = brokers.iter().find(|broker| broker.state == pb::BrokerState::Draining as i32) {
        ReassignmentAction::Undrain(broker.id).submit(client).await?;
        return Ok(Some(format!("broker {} is draining", broker.id)));
    }
    let jobs = admin.list_jobs(pb::ListJobsRequest {}).await?.jobs;
    let running = jobs.into_iter().find(|job| job.state == "running");
    if let Some(job) = running {
        if job.number > 0 && !job.what.contains("replicas for") {
            cancel_job(client, job.number).await?;
        }
        return Ok(Some(format!("{job:?}")));
    }
    if brokers.len() < plan.nodes as usize {
        return Ok(Some(format!("only {} brokers are registered", brokers.len())));
    }
    let topics =
        admin.describe_topics(pb::DescribeTopicsRequest { names: vec![TOPIC.to_owned()] }).await?.topics;
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let misreplicated =
        partitions.clone().find(|partition| partition.replicas.len() != REPLICATION_FACTOR as usize);
    if let Some(misreplicated) = misreplicated {
        let job_spec = pb::SetReplicas { topic: TOPIC.to_owned(), replication_factor: REPLICATION_FACTOR };
        ReassignmentAction::StartJob(Order::Replicas(job_spec)).submit(client).await?;
        return Ok(Some(format!("{misreplicated:?}")));
    }
    Ok(None)
}
