//! Tests of what the data directories hold: removed records are erased, and the segments of the previous release are
//! converted.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_test::harness::{TestCluster, altair, eventually};

use crate::encryption_at_rest::{SMALL_FILES, enable_encryption, succeed};
use crate::upgrade::released_binary;

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(180);
const FREQUENT_ERASURES: (&str, &str) = ("storage.max_erasure_delay_ms", "10s");
const HAS_LINKS: &str = "find broker-1/data/groups -path '*.extents/0*' | grep -q .";

/// Writes markers that begin with `erased-`, between the large batches of a topic that stays.
const WRITE: &str = r#"
    cli topic create kept purged expired --partitions 1 --rf 3
    cli topic create state --partitions 1 --rf 3 --cleanup compact -c key_index=true -c delete_retention_ms=0
    # These keep the log start of the schedule's partitions below the delayed record that follows.
    for round in $(seq 50); do cli produce kept still-delayed --delay 1h -q; done
    for round in $(seq 30); do
        for topic in kept purged; do
            marker=$([ $topic = kept ] && echo kept || echo erased-large)
            seq -f "$marker-%01000g" 1500 | cli produce $topic --compression none -q
        done
        cli produce purged erased-small --compression none
        if [ "$(find broker-*/data/groups -name '*.extents' | wc -l)" = 6 ]; then break; fi
    done
    cli produce expired erased-delayed --delay 1s --compression none
    cli produce state erased-value --key erased-key --compression none
    test "$(cli get state erased-key -o value)" = erased-value
"#;

const REMOVE: &str = r#"
    cli topic delete purged --yes
    cli topic update expired --config retention_ms=1s --yes
    echo '{"key": "erased-key", "value": null}' | cli produce state --format json --compression none
    cli produce state last --key other
"#;

async fn wait_until(cluster: &TestCluster, description: &str, script: &str) -> Result<()> {
    eventually(description, TIMEOUT, || async { succeed(cluster, script).await.ok() }).await.map(drop)
}

async fn find_markers(cluster: &TestCluster) -> Result<String> {
    let search = "LC_ALL=C grep -rhaoE 'erased-(large|small|delayed|value|key)' broker-*/data | uniq | sort -u | xargs";
    Ok(succeed(cluster, search).await?.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_records_leave_the_data_directories_of_idle_brokers() -> Result<()> {
    let settings = [&SMALL_FILES[..], &[FREQUENT_ERASURES, ("topics.delete_retention_ms", "1s")]].concat();
    let cluster = TestCluster::start_with(3, &settings).await?;
    succeed(&cluster, WRITE).await?;
    wait_until(&cluster, "the delivery", "cli consume expired -o value | grep erased-delayed").await?;
    let read_kept = "cli consume kept -o value | cksum";
    let (kept, markers) = (succeed(&cluster, read_kept).await?, find_markers(&cluster).await?);
    ensure!(markers == "erased-delayed erased-key erased-large erased-small erased-value", "{markers}");

    succeed(&cluster, REMOVE).await?;
    let is_removed = r#"cli topic compact state; test "$(cli consume state -o value)" = last
        test -z "$(cli consume expired -o value; cli topic list --deleted -q)""#;
    wait_until(&cluster, "the removal of the records", is_removed).await?;
    let erased = eventually("the erasure", TIMEOUT, || async {
        find_markers(&cluster).await.ok().filter(String::is_empty)
    });
    erased.await.context(find_markers(&cluster).await?)?;
    succeed(&cluster, HAS_LINKS).await?;
    ensure!(succeed(&cluster, read_kept).await? == kept);
    succeed(&cluster, "cli cluster scrub; cli cluster health --wait").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_batches_of_the_previous_release_are_converted_and_survive_a_rollback() -> Result<()> {
    convert_and_roll_back(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_segments_of_the_previous_release_are_converted_and_survive_a_rollback() -> Result<()> {
    convert_and_roll_back(true).await
}

async fn convert_and_roll_back(is_encrypted: bool) -> Result<()> {
    let released = released_binary("8ed96b16")?;
    let settings =
        [&SMALL_FILES[..], &[("storage.segment_bytes", "2MiB"), ("storage.flush_interval_ms", "100ms")]];
    let mut cluster = TestCluster::prepare_upgradable(1, &settings.concat())?;
    if is_encrypted {
        succeed(&cluster, "altair encryption create-key > a.keys").await?;
        enable_encryption(&cluster, 1).await?;
    }
    cluster.set_binary(1, &released)?;
    cluster.brokers.start_all(TIMEOUT).await?;
    let write = "cli topic create small large --partitions 1 --rf 1
        seq -f %08000g 600 | cli produce small --compression none --rate 200 -q
        seq -f %0200000g 40 | cli produce large --compression none --rate 40 -q";
    succeed(&cluster, write).await?;
    let (read, count_links) = (
        "for topic in small large; do cli consume $topic -o value; done | cksum",
        "for replica in broker-1/data/groups/*/*/; do find $replica -path '*.extents/0*' | wc -l; done | grep -vcx 0",
    );
    let expected = succeed(&cluster, read).await?;
    ensure!(succeed(&cluster, count_links).await?.trim() == "2", "both topics should link to WAL files");

    cluster.brokers.kill(1).await?;
    succeed(&cluster, "cp broker-1/altair.yaml released.yaml").await?;
    let (key, value) = FREQUENT_ERASURES;
    succeed(
        &cluster,
        &format!("sed -i 's/^storage:.*/&\\n  {}: {value}/' broker-1/altair.yaml", &key["storage.".len()..]),
    )
    .await?;
    cluster.set_binary(1, &altair())?;
    cluster.restart(1).await?;
    wait_until(&cluster, "the conversion", &format!("test $({count_links}) = 1")).await?;
    ensure!(succeed(&cluster, read).await? == expected);

    cluster.brokers.kill(1).await?;
    succeed(&cluster, "cp released.yaml broker-1/altair.yaml").await?;
    cluster.set_binary(1, &released)?;
    cluster.restart(1).await?;
    ensure!(succeed(&cluster, read).await? == expected);
    succeed(&cluster, "cli cluster scrub -o json | grep -q intact; cli produce small more").await.map(drop)
}
