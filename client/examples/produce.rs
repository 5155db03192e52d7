//! Produces records and prints the partition and offset of each one.
//!
//! ```text
//! ALTAIR_ADDR=127.0.0.1:7400 cargo run -p altair-client --example produce -- orders 1000
//! ```

use altair_client::{Client, ClientConfig, DeliveryError, ProducerConfig, ProducerRecord};
use anyhow::Context;

#[tokio::main]
#[expect(clippy::print_stdout, reason = "the example prints its results")]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().unwrap_or_else(|| "orders".to_owned());
    let count: usize =
        arguments.next().map_or(Ok(10), |text| text.parse()).context("the record count must be a number")?;

    let client = Client::connect(ClientConfig::from_env()?).await?;
    let producer = client.producer(ProducerConfig::default())?;
    let topic: std::sync::Arc<str> = topic.into();

    // `send` returns as soon as the record is buffered. Await the returned `Delivery` to get the outcome.
    let mut deliveries = Vec::new();
    for number in 0..count {
        let record = ProducerRecord::new(topic.clone(), format!("record {number}"))
            .key(format!("key-{}", number % 10));
        deliveries.push(producer.send(record).await?);
    }
    for delivery in deliveries {
        match delivery.await {
            Ok(receipt) => println!("{}/{} offset {:?}", receipt.topic, receipt.partition, receipt.offset),
            Err(DeliveryError::Failed(error)) => println!("not written: {error:#}"),
            Err(DeliveryError::Unknown(error)) => {
                println!("outcome unknown (may have been written): {error:#}")
            }
        }
    }
    producer.close().await?;
    Ok(())
}
