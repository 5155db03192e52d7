//! Overwrites the header blocks of an encrypted segment.

use anyhow::Result;
use cluster_test::harness::eventually;

use super::{TIMEOUT, start, succeed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segment_survives_one_lost_header_block_and_the_loss_of_both_is_reported() -> Result<()> {
    let zero_blocks = |count: u32| {
        format!("dd if=/dev/zero of=$(ls broker-1/data/groups/*/*/*.log) bs=4096 count={count} conv=notrunc")
    };
    let mut cluster = start(1, &[1], &[]).await?;
    succeed(&cluster, "cli topic create t --partitions 1; seq 100 | cli produce t").await?;
    cluster.brokers.stop(1, TIMEOUT).await?;
    succeed(&cluster, &zero_blocks(1)).await?;
    cluster.restart(1).await?;
    succeed(&cluster, "cli consume t -o value | cmp - <(seq 100)").await?;
    cluster.brokers.stop(1, TIMEOUT).await?;
    succeed(&cluster, &zero_blocks(2)).await?;
    cluster.brokers.start(1)?;
    let search = "grep 'every copy of the log file.* encryption header' broker-1/broker.log";
    eventually("an error that names the header", TIMEOUT, || async { succeed(&cluster, search).await.ok() })
        .await?;
    Ok(())
}
