//! A model test of a mirror's operator, who runs any command on either of two clusters, including wrong ones.
//!
//! After each step:
//!
//! - No record has left its topic, unless the operator was shown the number of records first.
//! - A reported lag is exact, or is reported as unknown.
//! - If neither cluster accepts writes to a topic, `explain` gives the cause and the command that recovers.
//! - A completed switchover has moved every record and left one writable cluster.

#![expect(clippy::print_stderr, reason = "a failed test shows its seed and its steps")]

mod model;
mod observation;

use engine::runtime::Random;

use self::model::OperatorModel;
use self::model::OperatorStep::{
    self, AddPartition, Cancel, Create, CreateTopic, Delete, DeleteTopic, Failback, Failover, Pause, Resume,
    Resync, Start, Stop, Switchover, UndeleteTopic, Unseal, Update, Write,
};

const ORDERS: &str = "shop.orders";
const CARTS: &str = "shop.carts";
const ALL: &[&str] = &["shop.>"];
const MISSPELLED: &[&str] = &[ORDERS, "shop.crats"];

/// Starts two clusters. Cluster 1 mirrors a topic of cluster 0.
async fn start() -> OperatorModel {
    let mut model = OperatorModel::start().await;
    model.run(&[(0, CreateTopic(ORDERS)), (0, Write(ORDERS)), (1, Create(ALL))]).await;
    model
}

fn random_step(random: &Random, model: &OperatorModel) -> (usize, OperatorStep) {
    let pick = |count: usize| usize::try_from(random.range(0..count as u64)).unwrap();
    let (topic, topics) =
        ([ORDERS, ORDERS, CARTS][pick(3)], [ALL, ALL, &[ORDERS], &[CARTS], MISSPELLED][pick(5)]);
    let side = pick(2);
    let create = [Create(topics), Failback(topics), Failback(ALL)];
    let delete = [Delete { topics: false }, Delete { topics: true }];
    let manage = [
        Pause,
        Pause,
        Resume,
        Resume,
        Update(topics),
        Resync,
        Resync,
        Cancel,
        Failover,
        Switchover { force: false },
        Switchover { force: true },
    ];
    let other = [
        CreateTopic(topic),
        DeleteTopic(topic),
        UndeleteTopic(topic),
        AddPartition(topic),
        Unseal(topic),
        Stop,
    ];
    // Most commands fit the state of the mirror, so that a run gets far.
    let steps = match (pick(10), model.mirror_state(side)) {
        (0..3, _) => vec![Write(topic)],
        (3..5, _) => other.to_vec(),
        (5, _) => [&create[..], &delete[..], &manage[..]].concat(),
        (_, None) => create.to_vec(),
        (_, Some(api::MirrorState::Promoted)) => delete.to_vec(),
        _ => manage.to_vec(),
    };
    (side, if model.is_running(side) { steps[pick(steps.len())] } else { Start })
}

/// `ALTAIR_OPERATOR_SEEDS` selects other seeds, such as `5..9`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_commands_hide_no_records_and_report_the_true_state() {
    let seeds = std::env::var("ALTAIR_OPERATOR_SEEDS").unwrap_or_else(|_| "0..1".to_owned());
    let (first, end) = seeds.split_once("..").expect("the seeds should be a range");
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        eprintln!("seed {seed}");
        let (random, mut model) = (Random::from_seed(seed), start().await);
        for _ in 0..80 {
            let (side, step) = random_step(&random, &model);
            drop(model.step(side, step).await);
        }
        model.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failback_on_the_wrong_cluster_is_rejected_or_counts_the_records() {
    let mut model = start().await;
    model.run(&[(1, Switchover { force: false }), (1, Delete { topics: false }), (1, Write(ORDERS))]).await;
    assert!(model.step(1, Failback(ALL)).await.unwrap_err().contains("sealed"));
    // After a round trip, each topic is a promoted copy of the other.
    model.run(&[(0, Failback(ALL)), (0, Switchover { force: false }), (0, Delete { topics: false })]).await;
    assert!(model.step(0, Failback(ALL)).await.unwrap_err().contains("sealed"));
    model
        .run(&[
            (0, Write(ORDERS)),
            (1, Unseal(ORDERS)),
            (0, CreateTopic(CARTS)),
            (0, Write(CARTS)),
            (1, CreateTopic(CARTS)),
        ])
        .await;
    let warnings = model.step(0, Failback(ALL)).await.unwrap()["warnings"].to_string();
    assert!(warnings.contains(": 1 of 3") && warnings.contains(": 1 of 1"), "{warnings}");
    // A new copy of a sealed topic leaves no writable cluster.
    model
        .run(&[
            (0, Switchover { force: false }),
            (0, Delete { topics: false }),
            (0, DeleteTopic(CARTS)),
            (0, Create(&[CARTS])),
        ])
        .await;
    model.run(&[(0, Failover), (0, Write(CARTS))]).await;
    model.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_is_unknown_for_lost_sources_missing_copies_and_stopped_topics() {
    let mut model = start().await;
    model.run(&[(1, Pause), (0, Write(ORDERS)), (0, Stop), (1, Stop), (1, Start), (0, Start)]).await;
    model.run(&[(0, AddPartition(ORDERS)), (0, Write(ORDERS)), (0, CreateTopic(CARTS)), (1, Resume)]).await;
    model.run(&[(0, DeleteTopic(CARTS)), (0, UndeleteTopic(CARTS)), (0, Write(CARTS))]).await;
    let promoted = model.step(1, Failover).await.unwrap();
    assert_eq!(promoted["topics"][0]["lag_unknown"], true);
    assert_eq!(promoted["topics"][0]["reason"], "the topic was deleted in the source");
    model.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_without_a_named_topic_or_any_topic_must_be_forced() {
    let mut model = start().await;
    model.run(&[(1, Update(MISSPELLED)), (0, Create(&["logs.*"]))]).await;
    for side in [0, 1] {
        drop(model.step(side, Switchover { force: false }).await);
        assert_eq!(model.mirror_state(side), Some(api::MirrorState::Active));
        model.run(&[(side, Switchover { force: true })]).await;
        assert_eq!(model.mirror_state(side), Some(api::MirrorState::Promoted));
    }
    model.stop().await;
}
