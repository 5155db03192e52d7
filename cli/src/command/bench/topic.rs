//! The topic that a benchmark writes to: the user's, or one of its own that goes with it.

use std::cell::Cell;
use std::future::Future;
use std::time::Duration;

use client::{Client, ClientError, Clock};
use wire::error_code::ErrorCode;
use wire::pb;

use super::args::Target;
use crate::context::{Context, millis};
use crate::exit::{ERROR, Failure};
use crate::interrupt::Interrupts;
use crate::terminal;

/// Time for a new topic with many partitions to get its leaders.
const LED_WITHIN: Duration = Duration::from_secs(60);

/// A topic to write to and read from.
#[derive(Debug, Clone)]
pub(super) struct Stage {
    pub(super) name: String,
    pub(super) partitions: u32,
    /// It was made for this benchmark.
    pub(super) own: bool,
}

/// Runs `bench` on the topic that `target` names. A topic of its own is deleted behind it, however it ends.
///
/// # Errors
/// The topic cannot be made or is not there; whatever `bench` ends with; [`ERROR`] if it was interrupted.
pub(super) async fn on_a_topic<T, F: Future<Output = Result<T, Failure>>>(
    context: &Context,
    target: &Target,
    bench: impl FnOnce(Stage) -> F,
) -> Result<T, Failure> {
    let client = context.client()?;
    let mut interrupts = Interrupts::listen()?;
    let own = Cell::new(None);
    let outcome = tokio::select! {
        outcome = async { bench(prepare(context, &client, target, &own).await?).await } => outcome,
        () = interrupts.next() => {
            terminal::note("interrupted: no result");
            Err(Failure::Told(ERROR))
        }
    };
    if let Some(name) = own.take().filter(|_| !target.keep) {
        tokio::select! {
            () = remove(context, &client, &name) => {}
            () = interrupts.next() => {
                terminal::note(&format!("the topic was not deleted\nnext: altair-cli topic delete {name} --yes"));
            }
        }
    }
    outcome
}

/// Finds the topic, or makes one and notes its name in `own` as soon as it may be there.
async fn prepare(
    context: &Context,
    client: &Client,
    target: &Target,
    own: &Cell<Option<String>>,
) -> Result<Stage, Failure> {
    if let Some(name) = &target.topic {
        wire::topic_name::validate(name)?;
        return Ok(Stage { name: name.clone(), partitions: client.partitions(name).await?, own: false });
    }
    let request = pb::CreateTopicRequest {
        // Processes in containers have the same numbers.
        name: format!("bench-{}-{}", std::process::id(), Clock::system().now_ms()),
        partitions: target.partitions,
        replication_factor: target.rf.unwrap_or(0),
        wait_ms: millis(LED_WITHIN),
        ..pb::CreateTopicRequest::default()
    };
    let stage = Stage { name: request.name.clone(), partitions: target.partitions, own: true };
    own.set(Some(stage.name.clone()));
    let created = client.admin().create_topic(context.call("Admin/CreateTopic", request)).await;
    let answer = created.inspect_err(|error| {
        if matches!(error, ClientError::Failed(_)) {
            own.take();
        }
    })?;
    for warning in &answer.warnings {
        terminal::note(&format!("warning: {warning}"));
    }
    Ok(stage)
}

async fn remove(context: &Context, client: &Client, name: &str) {
    let request = pb::DeleteTopicRequest { name: name.to_owned(), dry_run: false };
    match client.admin().delete_topic(context.call("Admin/DeleteTopic", request)).await {
        Ok(_) => {}
        // It was interrupted before it came to be.
        Err(error) if error.code() == ErrorCode::UnknownTopic => {}
        Err(error) => terminal::note(&format!("warning: failed to delete topic {name}: {error}")),
    }
}
