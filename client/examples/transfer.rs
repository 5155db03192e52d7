//! Exactly-once money transfers: reads orders such as `alice bob 10` and writes a debit and a credit for each
//! in a transaction. Even if the process is killed and restarted at any point, every order results in exactly
//! one debit and one credit.
//!
//! ```text
//! altair-cli topic create transfers debits credits
//! ALTAIR_ADDR=127.0.0.1:7400 cargo run -p altair-client --example transfer
//! altair-cli produce transfers 'alice bob 10'
//! ```

use std::time::Duration;

use altair_client::{
    Client, ClientConfig, ClientError, GroupConfig, Guarantee, ProducerConfig, ProducerRecord,
};

#[tokio::main]
#[expect(clippy::print_stdout, reason = "the example prints its results")]
async fn main() -> anyhow::Result<()> {
    let client = Client::connect(ClientConfig::from_env()?).await?;
    let producer = client.producer(ProducerConfig::default())?;
    loop {
        // After a failure, a new consumer resumes from the group's committed offsets, right after the last
        // committed transfer.
        let config = GroupConfig { guarantee: Guarantee::Manual, ..GroupConfig::new("bank") };
        let mut orders = client.group_consumer(config)?;
        orders.subscribe(["transfers"])?;
        let commit_error = loop {
            let mut transfer = producer.begin();
            for order in orders.poll(Duration::from_secs(1)).await? {
                let text = String::from_utf8_lossy(order.value.as_deref().unwrap_or_default()).into_owned();
                let [from, to, amount] = text.split(' ').collect::<Vec<_>>()[..] else {
                    println!("skipping invalid transfer order: {text}");
                    continue;
                };
                transfer.send(ProducerRecord::new("debits", amount.to_owned()).key(from.to_owned()))?;
                transfer.send(ProducerRecord::new("credits", amount.to_owned()).key(to.to_owned()))?;
                println!("{from} pays {amount} to {to}");
            }
            transfer.send_offsets(&orders);
            let mut committed = transfer.commit().await;
            while let Err(ClientError::Unknown(_)) = committed {
                committed = transfer.commit().await;
            }
            if let Err(error) = committed {
                break error;
            }
        };
        println!("transaction aborted: {commit_error}");
        orders.abandon().await?;
    }
}
