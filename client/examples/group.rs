//! Consumes topics as a member of a consumer group and prints the records until Ctrl-C or SIGTERM. Start
//! several instances to see the members share the partitions.
//!
//! ```text
//! ALTAIR_ADDR=127.0.0.1:7400 cargo run -p altair-client --example group -- billing orders 'payments.>'
//! ```

use std::convert::Infallible;
use std::time::Duration;

use altair_client::{AfterError, Client, ClientConfig, ConsumedRecord, GroupConfig, Problem};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
#[expect(clippy::print_stdout, reason = "the example prints its results")]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let group = arguments.next().unwrap_or_else(|| "billing".to_owned());
    let mut topics: Vec<String> = arguments.collect();
    if topics.is_empty() {
        topics.push("orders".to_owned());
    }

    let client = Client::connect(ClientConfig::from_env()?).await?;
    let mut consumer = client.group_consumer(GroupConfig::new(group))?;
    consumer.on_rebalance(|change| async move { println!("{change:?}") });
    consumer.subscribe(&topics)?;

    let handler = |record: ConsumedRecord| async move {
        let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned();
        println!("{}/{} {}: {value}", record.topic, record.partition, record.offset);
        // Returning `Ok` marks the record as processed. A real handler would return an error when processing
        // fails.
        Ok::<(), Infallible>(())
    };
    // Service managers and container runtimes stop a process with SIGTERM.
    let mut sigterm = signal(SignalKind::terminate())?;
    let shutdown = async {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = sigterm.recv() => {}
        }
    };
    let on_error = |problem: Problem<'_, Infallible>| {
        println!("{problem:?}");
        AfterError::Retry(Duration::from_secs(1))
    };
    consumer.on_message(handler, on_error, shutdown).await?;
    consumer.close().await?;
    Ok(())
}
