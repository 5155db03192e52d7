//! Randomized producer test: injects all kinds of faults under many seeds and checks that every delivery
//! result matches the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use altair_client::{Client, DeliveryError, ProducerConfig, ProducerRecord};
use tokio::time::timeout;
use wire::error_code::ErrorCode;

use crate::fake_cluster::{FakeCluster, InjectedProduceFault};

const RECORDS: usize = 300;
const PARTITIONS: usize = 3;

struct XorShiftRng(u64);

impl XorShiftRng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }

    fn fault(&mut self) -> InjectedProduceFault {
        match self.below(12) {
            0 => InjectedProduceFault::MoveLeader { hint: true },
            1 => InjectedProduceFault::MoveLeader { hint: false },
            2 => InjectedProduceFault::DropAfterAppend,
            3 => InjectedProduceFault::DropBeforeAppend,
            4 => InjectedProduceFault::AppendMoveDrop,
            5 => InjectedProduceFault::AppendThenUnknown,
            6 => InjectedProduceFault::LoseThenUnknown,
            7 => InjectedProduceFault::Reject(ErrorCode::Overloaded),
            8 => InjectedProduceFault::Reject(ErrorCode::NotEnoughReplicas),
            9 => InjectedProduceFault::Reject(ErrorCode::RecordTooLarge),
            10 => InjectedProduceFault::ForgetProducers,
            _ => InjectedProduceFault::Delay(Duration::from_millis(self.below(20))),
        }
    }
}

/// Runs the test for one seed and returns the number of records per outcome.
async fn run_seed(seed: u64) -> BTreeMap<&'static str, usize> {
    let cluster = FakeCluster::start(3, "t", u32::try_from(PARTITIONS).unwrap());
    let mut rng = XorShiftRng(seed * 2 + 1);
    for partition in 0..PARTITIONS {
        for _ in 0..40 {
            // Zero delays between the faults let the window of in-flight batches fill up.
            for _ in 0..rng.below(4) {
                cluster.inject("t", partition, InjectedProduceFault::Delay(Duration::ZERO));
            }
            let fault = rng.fault();
            cluster.inject("t", partition, fault);
        }
    }
    let client = Client::connect(cluster.config()).await.unwrap();
    let config =
        ProducerConfig { batch_size: 120, linger_ms: 1, delivery_timeout_ms: 20_000, ..Default::default() };
    let producer = client.producer(config).unwrap();
    let mut deliveries = Vec::new();
    for number in 0..RECORDS {
        let partition = u32::try_from(number % PARTITIONS).unwrap();
        let record = ProducerRecord::new("t", format!("{number:04}")).partition(partition);
        deliveries.push(producer.send(record).await.unwrap());
    }
    let outcomes = timeout(Duration::from_secs(60), futures::future::join_all(deliveries)).await.unwrap();

    let mut logs: Vec<Vec<String>> = Vec::new();
    for partition in 0..PARTITIONS {
        logs.push(cluster.with_partition("t", partition, |partition| partition.values()));
    }
    let mut counts: BTreeMap<&'static str, usize> = BTreeMap::new();
    for (number, outcome) in outcomes.iter().enumerate() {
        let (log, value) = (&logs[number % PARTITIONS], format!("{number:04}"));
        let written = log.iter().filter(|found| **found == value).count();
        match outcome {
            Ok(receipt) => {
                assert_eq!(
                    written, 1,
                    "seed {seed}: acknowledged record {value} should be written exactly once"
                );
                let offset = usize::try_from(receipt.offset.unwrap()).unwrap();
                assert_eq!(log[offset], value, "seed {seed}: the receipt's offset holds a different record");
                *counts.entry("written").or_default() += 1;
            }
            Err(DeliveryError::Failed(error)) => {
                assert_eq!(
                    written, 0,
                    "seed {seed}: {value} was written despite a definite failure: {error}"
                );
                *counts.entry("failed").or_default() += 1;
            }
            Err(DeliveryError::Unknown(_)) => {
                assert!(written <= 1, "seed {seed}: {value} was duplicated");
                *counts.entry("unknown").or_default() += 1;
            }
        }
    }
    for log in &logs {
        assert_eq!(
            log.iter().collect::<BTreeSet<_>>().len(),
            log.len(),
            "seed {seed}: the log contains duplicates"
        );
        assert!(log.is_sorted(), "seed {seed}: records were reordered: {log:?}");
    }
    // The number of records written before their deadline depends on the machine, but is never zero.
    assert!(counts.contains_key("written"), "seed {seed}: {counts:?}");
    counts
}

#[tokio::test(start_paused = true)]
async fn delivery_results_match_log_under_random_faults() {
    let counts = futures::future::join_all((1..=24).map(run_seed)).await;
    let total = |outcome: &str| counts.iter().filter_map(|seed| seed.get(outcome)).sum::<usize>();
    // The test would prove nothing if no record ever failed.
    assert!(total("failed") + total("unknown") > 0, "{counts:?}");
}
