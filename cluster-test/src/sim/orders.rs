//! Random admin operations that move replicas: reassigning partitions, draining, removing and undraining
//! brokers, and changing the replication factor.

use std::time::Duration;

use client::{Client, ClientError};
use engine::runtime::Random;
use wire::pb;
use wire::pb::start_job_request::Order;

use super::clients::REPLICAS;
use super::load::TOPIC;
use super::plan::{Plan, pick};

/// Timeout for all reassignments to finish, in simulated time.
const CALM_WITHIN: Duration = Duration::from_secs(120);
/// Interval between two checks of the cluster state, in simulated time.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// Number of consecutive checks that must find no pending work. One is not enough, because the cluster only
/// plans reassignments every few seconds.
const STILL_LOOKS: u32 = 20;

/// An admin operation that starts or reverts a reassignment.
#[derive(Debug, Clone)]
pub(super) enum Wish {
    /// Starts a reassignment job.
    Start(Order),
    /// Puts a draining broker back into service.
    Undrain(u32),
    /// Cancels the newest running job.
    Cancel,
}

impl Wish {
    /// Generates a random action, which may be invalid. The cluster must reject invalid ones.
    pub(super) fn draw(random: &Random, plan: &Plan) -> Self {
        let broker = || u32::try_from(random.range(1..u64::from(plan.nodes) + 1)).unwrap_or(1);
        let topic = || TOPIC.to_owned();
        match random.range(0..12) {
            0..=3 => {
                let partition = random.range(0..u64::from(plan.load.partitions));
                let mut brokers: Vec<u32> = (1..=plan.nodes).collect();
                while brokers.len() > REPLICAS as usize {
                    brokers.remove(usize::try_from(random.range(0..brokers.len() as u64)).unwrap_or(0));
                }
                let turn = usize::try_from(random.range(0..brokers.len() as u64)).unwrap_or(0);
                brokers.rotate_left(turn);
                let partition = u32::try_from(partition).unwrap_or(0);
                Self::Start(Order::Move(pb::MovePartition { topic: topic(), partition, brokers }))
            }
            4..=5 => Self::Start(Order::DrainBroker(broker())),
            6..=7 => Self::Undrain(broker()),
            8 => Self::Start(Order::RemoveBroker(broker())),
            9 => {
                let replication_factor = pick(random, &[REPLICAS, 4, 5]);
                Self::Start(Order::Replicas(pb::SetReplicas { topic: topic(), replication_factor }))
            }
            10 => Self::Start(Order::Rebalance(pb::Rebalance {})),
            _ => Self::Cancel,
        }
    }

    /// Submits the action without waiting for the resulting job to finish.
    pub(super) async fn give(&self, client: &Client) -> Result<(), ClientError> {
        let admin = client.admin();
        match self {
            Self::Start(order) => {
                let request = pb::StartJobRequest { order: Some(order.clone()), dry_run: false };
                admin.start_job(request).await.map(drop)
            }
            Self::Undrain(id) => {
                admin.undrain_broker(pb::UndrainBrokerRequest { id: *id, dry_run: false }).await.map(drop)
            }
            Self::Cancel => {
                let jobs = admin.list_jobs(pb::ListJobsRequest {}).await?.jobs;
                match jobs.iter().find(|job| job.number > 0 && job.state == "running") {
                    Some(job) => cancel(client, job.number).await,
                    None => Ok(()),
                }
            }
        }
    }
}

async fn cancel(client: &Client, number: u64) -> Result<(), ClientError> {
    client.admin().cancel_job(pb::CancelJobRequest { number, dry_run: false }).await.map(drop)
}

/// Reverts all admin actions, restores the topic's replication factor, and waits until no reassignment is
/// running.
pub(super) async fn calm(client: &Client, plan: &Plan) -> Result<(), String> {
    let end = tokio::time::Instant::now() + CALM_WITHIN;
    let (mut still, mut last) = (0, String::new());
    while still < STILL_LOOKS {
        if tokio::time::Instant::now() >= end {
            return Err(format!("the cluster did not stabilize within {CALM_WITHIN:?}: {last}"));
        }
        match look(client, plan).await {
            Ok(None) => still += 1,
            Ok(Some(moving)) => (still, last) = (0, moving),
            Err(error) => (still, last) = (0, error.to_string()),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Takes one step toward a stable cluster. Returns a description of what is still pending, or `None` if
/// nothing is.
async fn look(client: &Client, plan: &Plan) -> Result<Option<String>, ClientError> {
    let admin = client.admin();
    let brokers = admin.list_brokers(pb::ListBrokersRequest {}).await?.brokers;
    if let Some(broker) = brokers.iter().find(|broker| broker.state == pb::BrokerState::Draining as i32) {
        Wish::Undrain(broker.id).give(client).await?;
        return Ok(Some(format!("broker {} is draining", broker.id)));
    }
    let jobs = admin.list_jobs(pb::ListJobsRequest {}).await?.jobs;
    let running = jobs.into_iter().find(|job| job.state == "running");
    if let Some(job) = running {
        if job.number > 0 && !job.what.contains("replicas for") {
            cancel(client, job.number).await?;
        }
        return Ok(Some(format!("{job:?}")));
    }
    if brokers.len() < plan.nodes as usize {
        return Ok(Some(format!("only {} brokers are registered", brokers.len())));
    }
    let topics =
        admin.describe_topics(pb::DescribeTopicsRequest { names: vec![TOPIC.to_owned()] }).await?.topics;
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let odd = partitions.clone().find(|one| one.replicas.len() != REPLICAS as usize);
    if let Some(odd) = odd {
        let order = pb::SetReplicas { topic: TOPIC.to_owned(), replication_factor: REPLICAS };
        Wish::Start(Order::Replicas(order)).give(client).await?;
        return Ok(Some(format!("{odd:?}")));
    }
    Ok(None)
}
