//! What the brokers move: by order of an operator, or by themselves.

use api::{ForeseenStep, JobDescription, JobOrder, JobState, StartJobRequest, StartedJob};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::ids::{BrokerId, PartitionIndex, TopicPartition};

use super::cluster::broker_id;
use super::lookup::millis;
use super::operation::{Answered, Asked, operations};
use super::query::DRY_RUN;
use crate::document::document;
use crate::problem::Problem;

operations! {
    "GET /api/v1/jobs" "List running and recently finished reassignment jobs" => new(list);
    "POST /api/v1/jobs" "Start a job that drains or removes a broker, or reassigns replicas"
        => taking(start), parameters(DRY_RUN), succeeds_with(StatusCode::CREATED);
    "POST /api/v1/jobs/{job}/cancel" "Cancel a job; reassignments that are already in progress still complete"
        => new(cancel), parameters(DRY_RUN);
    "POST /api/v1/brokers/{broker}/undrain" "Return a drained broker to service"
        => new(undrain), parameters(DRY_RUN);
}

/// What shall come about.
#[derive(Deserialize, JsonSchema)]
#[serde(tag = "order", rename_all = "snake_case", deny_unknown_fields)]
enum NewJob {
    /// The broker carries nothing any more, until it is taken back.
    Drain {
        /// Its `node.id`.
        broker: u32,
    },
    /// The broker carries nothing any more, and leaves the cluster for good.
    Remove {
        /// Its `node.id`.
        broker: u32,
    },
    /// A partition has its replicas on these brokers.
    Move {
        /// Its topic.
        topic: String,
        /// Its number.
        partition: u32,
        /// As many as the topic has replicas; the first one leads.
        brokers: Vec<u32>,
    },
    /// Each partition of a topic has so many replicas.
    Replicas {
        /// The topic.
        topic: String,
        /// How many.
        replication_factor: u32,
    },
    /// Replicas and leaderships are spread as evenly as they can be.
    Rebalance {},
}

impl From<NewJob> for JobOrder {
    fn from(order: NewJob) -> Self {
        match order {
            NewJob::Drain { broker } => Self::Drain(BrokerId(broker)),
            NewJob::Remove { broker } => Self::Remove(BrokerId(broker)),
            NewJob::Move { topic, partition, brokers } => Self::Move {
                of: TopicPartition { topic, partition: PartitionIndex(partition) },
                to: brokers.into_iter().map(BrokerId).collect(),
            },
            NewJob::Replicas { topic, replication_factor } => {
                Self::Replicas { topic, factor: replication_factor }
            }
            NewJob::Rebalance {} => Self::Rebalance,
        }
    }
}

document! {
    /// What an order does.
    struct Plan from (started, dry_run): (StartedJob, bool) {
        /// Number of the job; null after a dry run.
        job: Option<u64> = started.number,
        /// True = nothing was changed.
        dry_run: bool = dry_run,
        /// Replicas that come, go or move, in this order.
        moves: Vec<Move> = foreseen.steps.into_iter().map(Move::from).collect(),
        /// Leaderships that move among replicas that are there.
        leaders: u64 = foreseen.leaders,
        /// Bytes that are copied.
        bytes: u64 = foreseen.bytes,
        /// About how long it takes.
        takes_ms: u64 = millis(foreseen.takes),
        /// What somebody should know before.
        warnings: Vec<String> = foreseen.warnings,
    } where {
        let foreseen = started.foreseen;
    }
}

document! {
    /// A replica that comes, goes or moves.
    struct Move from step: ForeseenStep {
        /// Its partition, as `orders/3`.
        partition: String = step.of.to_string(),
        /// The broker that loses it; null = one is added.
        from: Option<u32> = step.from.map(|broker| broker.0),
        /// The broker that gets it; null = one is taken away.
        to: Option<u32> = step.to.map(|broker| broker.0),
        /// Bytes that are copied.
        bytes: u64 = step.bytes,
    }
}

/// Jobs.
#[derive(Serialize, JsonSchema)]
struct Jobs {
    /// The newest come first.
    jobs: Vec<Job>,
}

document! {
    /// A job.
    struct Job from job: JobDescription {
        /// Its number; null = the cluster does it by itself.
        job: Option<u64> = number,
        /// What was ordered, in words.
        what: String = job.what,
        /// `running`, `done`, `cancelled` or `failed`.
        state: &'static str = job.state.name(),
        /// What it waits for, or why it failed.
        reason: Option<String> = match job.state {
            JobState::Failed(why) => text(why),
            _ => text(job.waits_for),
        },
        /// Who ordered it; null = nobody had to log in.
        by: Option<String> = text(job.by),
        /// When it began, ms since 1970; null = the cluster does it by itself.
        since_ms: Option<i64> = number.map(|_| job.since_ms),
        /// When it ended, ms since 1970.
        ended_ms: Option<i64> = job.ended_ms,
        /// Partitions that are not yet as ordered.
        left: u64 = job.left,
        /// Their bytes.
        left_bytes: u64 = job.left_bytes,
    } where {
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let number = Some(job.number).filter(|number| *number > 0);
    }
}

async fn list(asked: Asked) -> Result<Answered<Jobs>, Problem> {
    let jobs = asked.api.list_jobs(&asked.context).await?;
    Ok(Jobs { jobs: jobs.into_iter().map(Job::from).collect() }.into())
}

async fn start(asked: Asked, order: NewJob) -> Result<Answered<Plan>, Problem> {
    let dry_run = asked.query.flag("dry_run");
    let request = StartJobRequest { order: order.into(), dry_run };
    let started = asked.api.start_job(&asked.context, request).await?;
    Ok(Answered { status: StatusCode::CREATED, header: None, body: (started, dry_run).into() })
}

async fn cancel(asked: Asked) -> Result<Answered<Job>, Problem> {
    // No job has the number 0. Who may ask at all is for the core to say.
    let number = asked.parameter("job").parse().unwrap_or(0);
    let dry_run = asked.query.flag("dry_run");
    Ok(Job::from(asked.api.cancel_job(&asked.context, number, dry_run).await?).into())
}

/// A broker that is in service again.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Undrained")]
struct Undrained {
    /// Its `node.id`.
    broker: u32,
    /// True = nothing was changed.
    dry_run: bool,
}

async fn undrain(asked: Asked) -> Result<Answered<Undrained>, Problem> {
    let (broker, dry_run) = (broker_id(&asked)?, asked.query.flag("dry_run"));
    asked.api.undrain_broker(&asked.context, broker, dry_run).await?;
    Ok(Undrained { broker: broker.0, dry_run }.into())
}
