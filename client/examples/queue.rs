//! Runs a queue worker that prints each record. On Ctrl-C or SIGTERM it finishes the records in progress and
//! releases the rest. Start several instances to see each record delivered to one of the workers.
//!
//! ```text
//! ALTAIR_ADDR=127.0.0.1:7400 cargo run -p altair-client --example queue -- billing orders
//! ```

use altair_client::{Client, ClientConfig, ErrorCode, NewQueue, Outcome, QueueRecord};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
#[expect(clippy::print_stdout, reason = "the example prints its results")]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let queue = arguments.next().unwrap_or_else(|| "billing".to_owned());
    let topic = arguments.next().unwrap_or_else(|| "orders".to_owned());

    let client = Client::connect(ClientConfig::from_env()?).await?;
    match client.queues().create_queue(NewQueue::new(&queue).topic(topic)).await {
        // Another worker has already created the queue.
        Err(error) if error.code() == ErrorCode::GroupModeDiffers => {}
        created => drop(created?),
    }

    let handler = |record: QueueRecord| async move {
        // If the handler returns an error, the record is redelivered after a backoff, possibly to another
        // worker.
        let value = std::str::from_utf8(record.value.as_deref().unwrap_or_default())?;
        println!(
            "{}/{} {}, attempt {}: {value}",
            record.topic,
            record.partition,
            record.offset,
            record.attempt()
        );
        Ok::<_, std::str::Utf8Error>(Outcome::Done)
    };
    // Service managers and container runtimes stop a process with SIGTERM.
    let mut sigterm = signal(SignalKind::terminate())?;
    let shutdown = async {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = sigterm.recv() => {}
        }
    };
    client.queue(queue).parallel(8).run_until(handler, shutdown).await?;
    Ok(())
}
