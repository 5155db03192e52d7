//! Tests of `--if-not-exists` and `--if-exists` against the errors of a real broker.

use serde_json::json;

use crate::support::cli::{run, run_err, run_json, run_ok};
use crate::support::{TestBroker, start};

/// Checks that the command changes something on its first run, and nothing on its second.
async fn run_twice(broker: &TestBroker, command: &str) {
    assert!(!is_skipped(broker, command).await, "first run of {command}");
    assert!(is_skipped(broker, command).await, "second run of {command}");
}

async fn is_skipped(broker: &TestBroker, command: &str) -> bool {
    let output = run_json(broker, command).await;
    let mut fields = output.as_object().unwrap().iter();
    output["skipped"] == true || fields.all(|(key, value)| key == "schema_version" || *value == json!([]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setup_and_teardown_scripts_can_be_repeated() {
    let ((broker, source), dir) = (tokio::join!(start(), start()), tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join("s.avsc"), r#""string""#).unwrap();
    let (dir, from) = (dir.path().display(), source.node.addresses().grpc);
    run_ok(&broker, &format!("schema register s --file {dir}/s.avsc --if-not-exists")).await;
    run_ok(&broker, "quota set --client c --requests 5").await;
    let (code, error) = run_err(&broker, "schema delete s --permanent --yes --if-exists").await;
    assert_ne!(code, 0, "a subject that still exists must not be skipped: {error}");
    for command in [
        "topic create a --partitions 1",
        "topic create a b --partitions 1",
        "group create g --topic a --mode stream",
        "group create q --topic a --mode queue",
        "sub create r --topic a --to b",
        "user create u --no-password",
        "token create u --note one",
        "token create u --note two",
        "acl add --principal u --allow read --topic a",
        &format!("backup create b --to {dir}"),
        &format!("mirror create m --topic x --from {from}"),
    ] {
        run_twice(&broker, &format!("{command} --if-not-exists")).await;
    }
    source.topic("a", 1).await;
    for (command, code) in [
        ("topic create a", 4),
        ("queue create g --topic a --if-not-exists", 4),
        ("queue create r --topic a --if-not-exists", 4),
        ("sub create q --topic a --to b --if-not-exists", 4),
        ("group create q --topic a --mode stream --if-not-exists", 4),
        ("topic delete missing --yes", 3),
        ("topic create c --rf 3 --if-not-exists", 4),
        ("token create missing --if-not-exists", 3),
        (format!("mirror create other --topic a --from {from} --if-not-exists").as_str(), 4),
    ] {
        assert_eq!(run_err(&broker, command).await.0, code, "{command}");
    }
    let (acl, tokens) = (run_ok(&broker, "acl list -q").await, run_ok(&broker, "token list -q").await);
    for command in [
        "mirror delete m --delete-topics --yes",
        &format!("acl remove missing {}", acl.trim()),
        &format!("token delete {}--yes", tokens.replace('\n', " ")),
        "user delete u --yes",
        "quota delete --client c",
        "schema delete s --yes",
        "schema delete s --permanent --yes",
        "sub delete r --yes",
        "group delete g q --yes",
        "topic delete missing a b --yes",
    ] {
        run_twice(&broker, &format!("{command} --if-exists")).await;
    }
    for command in ["broker remove 9 --yes --if-exists", "job cancel 9 --if-exists"] {
        assert!(is_skipped(&broker, command).await, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_backup_warns_even_if_quiet() {
    let (broker, dir) = (start().await, tempfile::tempdir().unwrap());
    broker.topic("t", 1).await;
    let create = format!("backup create b --to {} --if-not-exists", dir.path().display());
    for (flags, is_skipped) in [("", false), ("", true), (" -q", true), (" -o json", true)] {
        let output = run(&broker, &format!("{create}{flags}"), "").await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{flags}: {stderr}");
        for part in ["warning: no backup was made", "latest restore point is from 2", "omit --if-not-exists"]
        {
            assert_eq!(stderr.contains(part), is_skipped, "{flags}: {stderr}");
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_queue_is_not_changed_as_a_subscription() {
    let broker = start().await;
    run_ok(&broker, "topic create t --partitions 1").await;
    run_ok(&broker, "group create q --topic t --mode queue").await;
    for command in [
        "sub update q --ttl 1s",
        "sub replay q --from latest --yes",
        "sub delete q --dry-run",
        "sub delete q --yes",
    ] {
        let (code, error) = run_err(&broker, command).await;
        assert!(code != 0 && error.contains("not a subscription"), "{command}: {error}");
    }
    assert!(is_skipped(&broker, "sub delete q --yes --if-exists").await);
    run_ok(&broker, "group describe q").await;
    broker.stop().await;
}
