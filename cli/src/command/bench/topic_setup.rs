//! Sets up the benchmark topic: either an existing topic, or a temporary one that is deleted afterwards.

use std::cell::Cell;
use std::future::Future;
use std::time::Duration;

use client::{Client, ClientError, Clock};
use wire::error_code::ErrorCode;
use wire::pb;

use super::args::BenchTopicArgs;
use crate::context::{CommandContext, millis};
use crate::exit_codes::{CommandFailure, ERROR};
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;

/// Maximum time for all partitions of a new topic to elect a leader.
const TOPIC_READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The topic that a benchmark writes to and reads from.
#[derive(Debug, Clone)]
pub(super) struct BenchTopic {
    pub(super) name: String,
    pub(super) partitions: u32,
    /// True if the topic was created for this benchmark.
    pub(super) is_temporary: bool,
}

/// Runs `bench` on the topic that `target` selects. A temporary topic is deleted afterwards, whatever the
/// outcome, unless `--keep` is set.
///
/// # Errors
/// Fails if the topic does not exist or cannot be created, or if `bench` fails. Exits with [`ERROR`] if
/// interrupted.
pub(super) async fn with_bench_topic<T, F: Future<Output = Result<T, CommandFailure>>>(
    context: &CommandContext,
    target: &BenchTopicArgs,
    bench: impl FnOnce(BenchTopic) -> F,
) -> Result<T, CommandFailure> {
    let client = context.client()?;
    let mut interrupts = TerminationSignals::listen()?;
    let created_topic = Cell::new(None);
    let outcome = tokio::select! {
        outcome = async { bench(prepare(context, &client, target, &created_topic).await?).await } => outcome,
        () = interrupts.next() => {
            stderr_messages::note("interrupted: no result");
            Err(CommandFailure::Reported(ERROR))
        }
    };
    if let Some(name) = created_topic.take().filter(|_| !target.keep) {
        tokio::select! {
            () = delete_topic(context, &client, &name) => {}
            () = interrupts.next() => {
                stderr_messages::note(&format!("the topic was not deleted\nnext: altair-cli topic delete {name} --yes"));
            }
        }
    }
    outcome
}

/// Looks up the existing topic or creates a temporary one. The name is stored in `created_topic` as soon as
/// the topic may exist, so that an interrupted run can delete it.
async fn prepare(
    context: &CommandContext,
    client: &Client,
    target: &BenchTopicArgs,
    created_topic: &Cell<Option<String>>,
) -> Result<BenchTopic, CommandFailure> {
    if let Some(name) = &target.topic {
        wire::topic_name::validate(name)?;
        return Ok(BenchTopic {
            name: name.clone(),
            partitions: client.partitions(name).await?,
            is_temporary: false,
        });
    }
    let request = pb::CreateTopicRequest {
        // The timestamp makes the name unique, because processes in different containers can have the same
        // PID.
        name: format!("bench-{}-{}", std::process::id(), Clock::system().now_ms()),
        partitions: target.partitions,
        replication_factor: target.rf.unwrap_or(0),
        wait_ms: millis(TOPIC_READY_TIMEOUT),
        ..pb::CreateTopicRequest::default()
    };
    let topic = BenchTopic { name: request.name.clone(), partitions: target.partitions, is_temporary: true };
    created_topic.set(Some(topic.name.clone()));
    let created = client.admin().create_topic(context.log_request("Admin/CreateTopic", request)).await;
    let response = created.inspect_err(|error| {
        if matches!(error, ClientError::Failed(_)) {
            created_topic.take();
        }
    })?;
    for warning in &response.warnings {
        stderr_messages::note(&format!("warning: {warning}"));
    }
    Ok(topic)
}

async fn delete_topic(context: &CommandContext, client: &Client, name: &str) {
    let request = pb::DeleteTopicRequest { name: name.to_owned(), dry_run: false };
    match client.admin().delete_topic(context.log_request("Admin/DeleteTopic", request)).await {
        Ok(_) => {}
        // The benchmark was interrupted before the topic was created.
        Err(error) if error.code() == ErrorCode::UnknownTopic => {}
        Err(error) => stderr_messages::note(&format!("warning: failed to delete topic {name}: {error}")),
    }
}
