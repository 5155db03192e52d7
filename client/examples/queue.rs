//! Works on a queue and prints what comes, until Ctrl-C or SIGTERM; then it finishes what it has and gives the rest back. Start it several
//! times: each record goes to one of the workers.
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
        // Another worker was here before.
        Err(error) if error.code() == ErrorCode::GroupModeDiffers => {}
        created => drop(created?),
    }

    let handler = |record: QueueRecord| async move {
        // An error lets the record come again after a while, perhaps to another worker.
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
    // Service managers and containers end a program by SIGTERM.
    let mut terminated = signal(SignalKind::terminate())?;
    let until = async {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminated.recv() => {}
        }
    };
    client.queue(queue).parallel(8).run_until(handler, until).await?;
    Ok(())
}
