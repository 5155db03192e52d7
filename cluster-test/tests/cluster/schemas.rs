//! The schema registry while brokers are killed, restarted and upgraded.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use client::{Client, ClientConfig, ClientError, TopicChange};
use cluster_test::harness::{MirrorSourceBroker, TestCluster, altair, eventually};
use engine::metadata::feature_level::SCHEMAS;
use local_cluster::supervise::http_get;
use serde_json::Value;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::upgrade::binary_at_feature_level;

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

fn text(field: &str) -> String {
    format!(r#"{{"type":"record","name":"R","fields":[{{"name":"{field}","type":"long","default":0}}]}}"#)
}

/// Registers a schema under the subject `s`, and returns its id and version.
async fn register(client: &Client, field: &str) -> Result<(u32, u32), ClientError> {
    let schema = Some(pb::Schema { text: text(field), ..Default::default() });
    let version =
        client.schemas().register_schema(pb::RegisterSchemaRequest { subject: "s".into(), schema }).await?;
    Ok((version.schema.unwrap_or_default().id, version.version))
}

/// Gets a schema by id from one broker. Returns its text, or Confluent's error code.
async fn get(cluster: &TestCluster, broker: u32, id: u32) -> Result<Value> {
    let response =
        http_get(cluster.brokers.addresses(broker)?.http, &format!("/schemas/ids/{id}"), TIMEOUT).await?;
    let document: Value = serde_json::from_str(&response.body)?;
    Ok(document.get("schema").unwrap_or(&document["error_code"]).clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_keep_their_meaning_through_failover_deletion_and_restart() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = Client::connect(ClientConfig::new(cluster.brokers.bootstrap())).await?;
    assert_eq!(register(&client, "a").await?, (1, 1));
    let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await?;
    let leader = status.controller_id.context("the cluster has no metadata leader")?;
    let (follower, lagging) = (leader % 3 + 1, (leader + 1) % 3 + 1);

    // The lagging broker misses a registration, and is asked for it while the metadata group has no leader.
    cluster.brokers.pause(lagging)?;
    let direct =
        Client::connect(ClientConfig::new([cluster.brokers.addresses(leader)?.grpc.to_string()])).await?;
    assert_eq!(register(&direct, "b").await?, (2, 2));
    cluster.brokers.kill(leader).await?;
    cluster.brokers.resume(lagging)?;
    let first_answer = eventually("an answer other than 503", TIMEOUT, || async {
        get(&cluster, lagging, 2).await.ok().filter(|answer| *answer != 50004)
    });
    assert_eq!(first_answer.await?, text("b"));

    let delete = |permanent| pb::DeleteSubjectRequest { subject: "s".into(), version: Some(2), permanent };
    eventually("a new metadata leader", TIMEOUT, || async {
        get(&cluster, lagging, 9).await.ok().filter(|code| *code == 40403)
    })
    .await?;
    client.schemas().delete_subject(delete(false)).await?;
    assert_eq!(
        register(&client, "b").await?,
        (2, 3),
        "a soft-deleted schema gets a new version and its old id"
    );
    assert_eq!(register(&client, "c").await?, (3, 4));
    for permanent in [false, true] {
        client
            .schemas()
            .delete_subject(pb::DeleteSubjectRequest { version: Some(4), ..delete(permanent) })
            .await?;
    }

    cluster.brokers.kill(follower).await?;
    assert_eq!(get(&cluster, lagging, 1).await?, text("a"), "known ids need no quorum");
    assert_eq!(get(&cluster, lagging, 9).await?, 50004, "an unknown id may exist elsewhere");

    cluster.brokers.kill(lagging).await?;
    cluster.brokers.start_all(TIMEOUT).await?;
    assert_eq!(register(&client, "d").await?, (4, 5));
    for broker in 1..=3 {
        let schemas = [
            get(&cluster, broker, 2).await?,
            get(&cluster, broker, 3).await?,
            get(&cluster, broker, 4).await?,
        ];
        assert_eq!(schemas, [Value::from(text("b")), 40403.into(), text("d").into()]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registry_acls_and_validation_need_the_finalized_upgrade() -> Result<()> {
    let mut cluster = TestCluster::prepare_upgradable(1, &[])?;
    cluster.set_binary(1, &binary_at_feature_level(cluster.dir(), SCHEMAS - 1)?)?;
    cluster.brokers.start_all(TIMEOUT).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 1).await?;
    let validate = |mode: &str| TopicChange::new("orders").config("value_schema_validation", mode);
    let attempts = async || {
        let [who, resource, name, right] = ["shop", "subject", "s", "read"].map(str::to_owned);
        let rules = vec![pb::Rule { who, resource, name, right, ..Default::default() }];
        let errors = [
            register(&client, "a").await.err(),
            client.admin().alter_topic(validate("id")).await.err(),
            client.security().change_rules(pb::ChangeRulesRequest { rules, remove: false }).await.err(),
        ];
        errors.map(|error| error.as_ref().map(ClientError::code))
    };
    assert_eq!(attempts().await, [Some(ErrorCode::NotSupported); 3]);
    client.admin().alter_topic(validate("none")).await?;

    cluster.brokers.kill(1).await?;
    cluster.set_binary(1, &altair())?;
    cluster.restart(1).await?;
    eventually("the upgrade to be finalized", TIMEOUT, || async {
        client.admin().finalize_upgrade(pb::FinalizeUpgradeRequest { dry_run: false }).await.ok()
    })
    .await?;
    assert_eq!(attempts().await, [None; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schemas_that_older_brokers_cannot_read_are_rejected_before_any_write() -> Result<()> {
    let mut target = TestCluster::prepare_upgradable(1, &[])?;
    target.set_binary(1, &binary_at_feature_level(target.dir(), SCHEMAS)?)?;
    target.brokers.start_all(TIMEOUT).await?;
    let registry = target.client().await?.schemas();
    let schema = |id, schema_type: &str, text: &str| {
        let (schema_type, text) = (schema_type.to_owned(), text.to_owned());
        Some(pb::Schema { id, schema_type, text, text_indexes: true, ..Default::default() })
    };
    let (nonstandard, rejected) = (r#"{"pattern":"[\\w-.]"}"#, Some(ErrorCode::NotSupported));
    let collision = "syntax = 'proto2'; message M { optional int32 a_b = 1; optional int32 aB = 2; }";
    for (subject, schema, expected) in [
        ("standard", schema(0, "JSON", r#"{"required":[]}"#), None),
        ("pattern", schema(0, "JSON", nonstandard), rejected),
        ("collision", schema(0, "PROTOBUF", collision), rejected),
    ] {
        let result =
            registry.register_schema(pb::RegisterSchemaRequest { subject: subject.into(), schema }).await;
        assert_eq!(result.err().as_ref().map(ClientError::code), expected, "{subject}");
    }
    check_newer_options_are_rejected(&target).await?;

    let source = MirrorSourceBroker::start().await?;
    let nested = "syntax = 'proto3'; message M { map<string, string> m = 1; message N {} }";
    let versions = [
        ("valid", schema(2, "AVRO", &text("a"))),
        ("hyphen", schema(3, "AVRO", &text("a-b"))),
        ("pattern", schema(4, "JSON", nonstandard)),
        ("nested", schema(5, "PROTOBUF", nested)),
    ]
    .map(|(subject, schema)| pb::SchemaVersion {
        subject: subject.into(),
        version: 1,
        deleted: false,
        schema,
    });
    let source_registry = Client::connect(ClientConfig::new(source.cluster.bootstrap())).await?.schemas();
    source_registry.import(&versions).await?;
    let config = Some(pb::SchemaConfig { compatibility_policy: "CONFLUENT".into(), ..Default::default() });
    let request = pb::AlterSchemaConfigRequest { subject: "pattern".into(), config, ..Default::default() };
    source_registry.alter_schema_config(request).await?;
    let (from, to) = (source.cluster.addresses(1)?.http, target.brokers.addresses(1)?.grpc);
    for flag in ["--dry-run", ""] {
        let args = format!("cli --addr {to} schema import --from http://{from} {flag}");
        let output = Command::new(altair()).args(args.split_whitespace()).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        for reason in [
            "\"hyphen\" is a nonconforming",
            "\"pattern\" is a nonconforming",
            "\"nested\" nests",
            "CONFLUENT",
        ] {
            assert!(!output.status.success() && stderr.contains(reason), "{args}: {stderr}");
        }
    }
    assert_eq!(registry.get_schema_config(pb::GetSchemaConfigRequest::default()).await?.last_id, 1);
    Ok(())
}

/// Checks the options that need a higher feature level than the registry itself.
async fn check_newer_options_are_rejected(cluster: &TestCluster) -> Result<()> {
    let registry = cluster.client().await?.schemas();
    for policy in ["CONFLUENT", "CONFLUENT_LENIENT"] {
        let config = Some(pb::SchemaConfig { compatibility_policy: policy.into(), ..Default::default() });
        let request = pb::AlterSchemaConfigRequest { config, ..Default::default() };
        let error = registry.alter_schema_config(request).await.err();
        assert_eq!(error.as_ref().map(ClientError::code), Some(ErrorCode::NotSupported), "{policy}");
    }
    cluster.client().await?.admin().create_topic(client::NewTopic::new("t").partitions(1)).await?;
    let (grpc, http) = (cluster.brokers.addresses(1)?.grpc, cluster.brokers.addresses(1)?.http);
    let args = format!("cli --addr {grpc} sub create hook --topic t --url http://{http}/ --decode");
    let output = Command::new(altair()).args(args.split_whitespace()).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("decode is not available"), "{stderr}");
    Ok(())
}
