//! Backups, exports and mirrors must report what they cannot copy.

use api::{CommitOffsetsRequest, HiddenResources, PartitionCommit};
use futures::{StreamExt as _, stream};
use tempfile::TempDir;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};

use super::user_transfer::{CliSession, start_with_admin};
use super::{
    PASSWORD, broker_context, cert_principal, context_for, create_user, secure_config, wait_for_admin,
};
use crate::support::{self, TestBroker, poll_until};

/// Starts a broker that can copy 64 MiB of offsets.
async fn start_broker() -> (TestBroker, CliSession) {
    let mut config = secure_config();
    config.limits.consumer_group_bytes = Some(128 << 20);
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = support::start_with(config).await;
    wait_for_admin(&broker).await;
    let token = CliSession::with_password(&broker, "admin", PASSWORD).run("token create admin -o value");
    let admin = CliSession::with_token(&broker, &token);
    (broker, admin)
}

/// A cluster whose user `copier` may read the topic `t`, but may not see its group, queue, schema or webhook URL.
struct RestrictedSource {
    broker: TestBroker,
    admin: CliSession,
    dir: TempDir,
}

impl RestrictedSource {
    async fn start() -> Self {
        let ((broker, admin), dir) = (start_broker().await, tempfile::tempdir().unwrap());
        create_user(broker.node.api(), "copier", PASSWORD).await;
        std::fs::write(dir.path().join("password"), PASSWORD).unwrap();
        std::fs::write(dir.path().join("t.avsc"), "\"string\"").unwrap();
        admin.run("topic create t --partitions 1");
        admin.run("group seek billing --topic t --to earliest --yes");
        admin.run("queue create jobs --topic t");
        admin.run(&format!("schema register private --file {}/t.avsc", dir.path().display()));
        admin.run("acl add --principal copier --allow read --topic t");
        admin.run(&format!("sub create hook --topic t --url http://{}/path", broker.node.addresses().http));
        admin.run("acl add --principal copier --allow describe --group hook");
        Self { broker, admin, dir }
    }

    async fn start_mirror(&self, from: &str) -> (TestBroker, CliSession) {
        let (broker, admin, _) = start_with_admin().await;
        let login =
            format!("--source-user copier --source-password-file {}/password", self.dir.path().display());
        admin.run(&format!("mirror create m --topic t {login} --from {from}"));
        (broker, admin)
    }
}

async fn wait_for_output(session: &CliSession, command: &str, done: impl Fn(&str) -> bool) -> String {
    poll_until(async || session.run(command), |output: &String| done(output)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_and_export_warn_about_hidden_resources() {
    let RestrictedSource { broker, admin, dir } = RestrictedSource::start().await;
    admin.run("topic create shop.pay --partitions 1");
    admin.run("cron create sweep --topic shop.pay --schedule @daily --value v");
    admin.run("acl add --principal copier --allow describe --cluster");
    let copier = CliSession::with_password(&broker, "copier", PASSWORD);
    let backup = format!("backup create b --to {}/backups --topic t --topic shop.*", dir.path().display());
    let output = copier.run(&backup) + &copier.run("export");
    for kind in ["any selected topics", "consumer groups", "queues", "schema subjects", "the URL"] {
        assert!(output.contains(&format!("backup omits {kind}")), "{kind}: {output}");
    }
    for kind in ["topics", "queues or subscriptions", "cron schedules", "schema subjects"] {
        assert!(output.contains(&format!("some {kind} are omitted")), "{kind}: {output}");
    }
    assert!(!output.contains("billing") && !output.contains("shop.pay"), "{output}");
    let output = admin.run(&backup) + &admin.run("export");
    assert!(!output.contains("omit"), "{output}");

    // A user who may not read a topic learns neither that it exists nor that it has groups.
    let (api, eve) = (broker.node.api(), context_for(cert_principal("eve")));
    let hidden = api.backup.find_hidden_resources(&eve, vec!["t".to_owned()], [].into()).await.unwrap();
    assert_eq!(hidden, HiddenResources { subjects: true, ..Default::default() });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_mirror_is_reported_by_health_and_by_the_failover() {
    let source = RestrictedSource::start().await;
    let (broker, target) =
        source.start_mirror(&format!("{} --schemas", source.broker.node.addresses().grpc)).await;
    let api = broker.node.api();
    let problems = ["consumer groups (", "queues (", "schema subjects (", "its URL is hidden"];
    let has_all = |output: &str| problems.iter().all(|problem| output.contains(problem));
    wait_for_output(&target, "mirror status m", has_all).await;
    poll_until(async || api.access.task_failures().lasting(), |tasks| has_all(&format!("{tasks:?}"))).await;
    let health = wait_for_output(&target, "cluster health --wait", has_all).await;
    assert!(health.contains("mirror m: "), "{health}");

    target.run("mirror update m --exclude-group jobs --exclude-group hook");
    wait_for_output(&target, "mirror status m", |status| {
        status.contains("consumer groups (") && !status.contains("queues (") && !status.contains("its URL")
    })
    .await;

    source.broker.stop().await;
    target.run("mirror pause m");
    poll_until(async || api.access.task_failures().lasting(), Vec::is_empty).await;
    let status = api.mirrors.failover_mirror(&broker_context(), "m".to_owned()).await.unwrap();
    assert!(status.warnings.concat().contains("consumer groups ("), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_mirror_warns_until_its_user_may_describe_all_groups() {
    let source = RestrictedSource::start().await;
    let from = format!("kafka://{}", source.broker.node.address_of("kafka").unwrap());
    let (_broker, target) = source.start_mirror(&from).await;
    wait_for_output(&target, "mirror status m", |status| status.contains("may hide consumer groups")).await;
    source.admin.run("acl add --principal copier --allow describe --group *");
    wait_for_output(&target, "mirror status m", |status| !status.contains("may hide")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_limit_counts_exactly_what_is_copied() {
    let (broker, admin) = start_broker().await;
    let api = broker.node.api();
    admin.run("topic create t --partitions 16");
    admin.run("acl add --principal eve --allow read --topic t --group g0");
    // Each offset counts as 4 KiB, so these groups reach the limit exactly.
    let offset = |index| PartitionCommit {
        topic_partition: TopicPartition { topic: "t".to_owned(), partition: PartitionIndex(index) },
        offset: Offset(0),
        leader_epoch: None,
        metadata: "m".repeat(4096 - 48),
    };
    let commit = |group: String| async move {
        let request = CommitOffsetsRequest { group, member: None, offsets: (0..16).map(offset).collect() };
        assert!(api.groups.commit_offsets(&broker_context(), request).await.unwrap().is_empty());
    };
    stream::iter(0..1024).map(|number| format!("g{number}")).for_each_concurrent(8, commit).await;
    let count_groups = async |context| {
        let snapshot = api.backup.snapshot_transactions(&context, vec!["t".to_owned()]).await;
        snapshot.map(|snapshot| snapshot.groups.len()).map_err(|error| error.code)
    };
    assert_eq!(count_groups(broker_context()).await, Ok(1024));
    admin.run("topic update t --partitions 17 --yes");
    assert_eq!(count_groups(broker_context()).await, Err(ErrorCode::GroupLimit), "unread partitions count");
    commit("one-more".to_owned()).await;
    let visible = poll_until(async || count_groups(context_for(cert_principal("eve"))).await, Result::is_ok);
    assert_eq!(visible.await, Ok(1));
}
