//! Tests `altair cli` against a broker: what happens to records and group memberships when a command fails or
//! is interrupted.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;
use wire::pb;
use wire::pb::groups_client::GroupsClient;

use crate::support::{self, TEST_TIMEOUT, TestBroker, start};

/// Shorter than the session timeout, so getting partitions within this time proves that their previous owner
/// left the group.
const REASSIGN_TIMEOUT: Duration = Duration::from_secs(8);

fn cli(broker: &TestBroker, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(["cli", "--addr", &broker.node.addresses().grpc.to_string()]).args(args);
    command.env_remove("ALTAIR_OUTPUT").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command to completion on a blocking thread, because the broker runs in this process.
async fn run(mut command: Command) -> Output {
    let exited = tokio::task::spawn_blocking(move || command.output().expect("altair should start"));
    tokio::time::timeout(TEST_TIMEOUT * 2, exited).await.expect("command should exit").unwrap()
}

/// Runs a command to completion with `input` on its standard input.
async fn run_with_stdin(mut command: Command, input: Vec<u8>) -> Output {
    let mut child = command.stdin(Stdio::piped()).spawn().expect("altair should start");
    let mut stdin = child.stdin.take().unwrap();
    // The command may exit before it has read all of its input.
    std::thread::spawn(move || drop(stdin.write_all(&input)));
    tokio::task::spawn_blocking(move || child.wait_with_output().unwrap()).await.unwrap()
}

fn stdout_lines(output: &Output) -> Vec<String> {
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn numbered_lines(count: u32) -> Vec<u8> {
    (1..=count).flat_map(|n| format!("{n}\n").into_bytes()).collect()
}

/// Starts a consume command and waits for its first line of output.
async fn spawn_consumer(mut command: Command) -> (Child, BufReader<std::process::ChildStdout>, String) {
    tokio::task::spawn_blocking(move || {
        let mut child = command.spawn().expect("altair should start");
        let mut out = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        out.read_line(&mut line).unwrap();
        (child, out, line)
    })
    .await
    .unwrap()
}

async fn member_count(broker: &TestBroker, group: &str) -> usize {
    let request = pb::DescribeGroupsRequest { group_ids: vec![group.into()], lag: false };
    let mut groups = GroupsClient::new(broker.channel().await);
    let described = groups.describe_groups(request).await.unwrap().into_inner();
    described.groups.first().map_or(0, |group| group.members.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produce_stops_at_oversized_record_and_reports_its_number() {
    let broker = start().await;
    broker.topic("gap", 1).await;
    // The second line is empty and does not produce a record.
    let input = [&b"before\n\n"[..], &[b'x'; 1_100_000], b"\n", &numbered_lines(50_000)].concat();
    let output = run_with_stdin(cli(&broker, &["produce", "gap", "-o", "json"]), input).await;
    assert!(stderr_text(&output).starts_with("error[ALT-3003]: record 3: "), "{}", stderr_text(&output));
    assert_eq!(output.status.code(), Some(1));
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&summary["written"], &summary["first_unwritten"]), (&1.into(), &3.into()));
    assert_eq!(stdout_lines(&run(cli(&broker, &["consume", "gap"])).await), ["before"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn atomic_produce_writes_all_records_or_none() {
    let broker = start().await;
    broker.topic("whole", 2).await;
    let atomic = ["produce", "whole", "--atomic", "-o", "json"];
    let oversized = [&b"before\n\n"[..], &[b'x'; 1_100_000], b"\nafter\n"].concat();
    let rejected = run_with_stdin(cli(&broker, &atomic), oversized).await;
    assert!(
        stderr_text(&rejected).contains("record 3: ")
            && stderr_text(&rejected).contains("no records were written"),
        "{}",
        stderr_text(&rejected)
    );
    let rejected = stderr_text(&run_with_stdin(cli(&broker, &atomic), vec![b'x'; 12_000_000]).await);
    assert!(
        rejected.contains("ALT-3003") && !rejected.contains("raise"),
        "no limit is that high: {rejected}"
    );
    // This input is too large for a single batch.
    let long = "x".repeat(500);
    let input = (0..5_000).map(|number| format!("{number} {long}\n")).collect::<String>();
    let output = run_with_stdin(cli(&broker, &atomic), input.into()).await;
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&summary["written"], &summary["first_unwritten"]), (&5_000.into(), &serde_json::Value::Null));
    assert_eq!(stdout_lines(&run(cli(&broker, &["consume", "whole"])).await).len(), 5_000);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_commits_and_leaves_group_on_sigterm() {
    let broker = start().await;
    broker.topic("t", 1).await;
    assert!(run_with_stdin(cli(&broker, &["produce", "t"]), numbered_lines(3)).await.status.success());
    let follow = ["consume", "t", "--group", "g", "--follow"];
    let (mut child, _out, first) = spawn_consumer(cli(&broker, &follow)).await;
    assert_eq!(first, "1\n");
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let status = tokio::task::spawn_blocking(move || child.wait().unwrap()).await.unwrap();
    assert_eq!(status.code(), Some(0));
    assert_eq!(member_count(&broker, "g").await, 0);
    let started = Instant::now();
    let second_run = run(cli(&broker, &["consume", "t", "--group", "g"])).await;
    assert_eq!(
        (stdout_lines(&second_run).len(), second_run.status.code()),
        (0, Some(0)),
        "{}",
        stderr_text(&second_run)
    );
    assert!(started.elapsed() < REASSIGN_TIMEOUT, "{:?}", started.elapsed());
    broker.stop().await;
}

/// Deleting and undeleting a topic must not make a consumer skip or repeat records. The topic is undeleted
/// after the consumer has noticed the deletion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_consumer_resumes_after_topic_is_undeleted() {
    let broker = start().await;
    broker.topic("t", 1).await;
    assert!(run_with_stdin(cli(&broker, &["produce", "t"]), b"a\nb\nc\n".to_vec()).await.status.success());
    let follow = ["consume", "t", "--from", "earliest", "--follow", "-n", "5"];
    let (mut child, mut out, first) = spawn_consumer(cli(&broker, &follow)).await;
    assert!(run(cli(&broker, &["topic", "delete", "t", "--yes"])).await.status.success());
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    let warning = tokio::task::spawn_blocking(move || {
        let mut line = String::new();
        stderr.read_line(&mut line).unwrap();
        line
    });
    assert!(warning.await.unwrap().contains("was deleted"));
    assert!(run(cli(&broker, &["topic", "undelete", "t"])).await.status.success());
    assert!(run_with_stdin(cli(&broker, &["produce", "t"]), b"d\ne\n".to_vec()).await.status.success());
    let rest = tokio::task::spawn_blocking(move || {
        let mut rest = String::new();
        std::io::Read::read_to_string(&mut out, &mut rest).unwrap();
        (rest, child.wait().unwrap())
    });
    let (rest, status) =
        tokio::time::timeout(TEST_TIMEOUT, rest).await.expect("command should exit").unwrap();
    assert_eq!((first + &rest, status.code()), ("a\nb\nc\nd\ne\n".to_owned(), Some(0)));
    broker.stop().await;
}

/// The command buffers the whole input, which would take hours to produce at one record per second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_producer_exits_and_reports_first_unwritten_record() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut command = cli(&broker, &["produce", "t", "--rate", "1", "-o", "json"]);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let writer = tokio::task::spawn_blocking(move || input.write_all(&numbered_lines(9_000)));
    while stdout_lines(&run(cli(&broker, &["consume", "t"])).await).is_empty() {}
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    let exited = tokio::task::spawn_blocking(move || child.wait_with_output().unwrap());
    let output =
        tokio::time::timeout(support::TEST_TIMEOUT, exited).await.expect("command should exit").unwrap();
    drop(writer.await);
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let written = summary["written"].as_u64().unwrap();
    assert_eq!(summary["first_unwritten"], written + 1, "{summary}");
    assert_eq!(stdout_lines(&run(cli(&broker, &["consume", "t"])).await).len() as u64, written);
    broker.stop().await;
}

/// A consumer whose output is no longer read must release its partitions, so that the next one resumes from
/// the committed offset. The pipe is closed while the command has nothing to print.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_consumer_leaves_group_when_stdout_is_closed() {
    let broker = start().await;
    broker.topic("t", 1).await;
    assert!(run_with_stdin(cli(&broker, &["produce", "t"]), numbered_lines(3)).await.status.success());
    let (mut child, out, _) =
        spawn_consumer(cli(&broker, &["consume", "t", "--group", "g", "--follow"])).await;
    drop(out);
    let exited = tokio::task::spawn_blocking(move || child.wait().unwrap());
    let status = tokio::time::timeout(REASSIGN_TIMEOUT, exited)
        .await
        .expect("closed pipe should be detected")
        .unwrap();
    assert_eq!(status.code(), Some(0));
    assert_eq!(member_count(&broker, "g").await, 0);
    broker.stop().await;
}

/// The benchmark is terminated as soon as its topic exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminated_benchmark_deletes_its_topic() {
    let broker = start().await;
    let bench = ["bench", "produce", "--partitions", "1", "--duration", "60s"];
    let mut child = cli(&broker, &bench).spawn().unwrap();
    let topic_count = async || {
        let request = pb::DescribeTopicsRequest::default();
        broker.admin().await.describe_topics(request).await.unwrap().into_inner().topics.len()
    };
    let deadline = Instant::now() + TEST_TIMEOUT;
    while topic_count().await == 0 {
        assert!(Instant::now() < deadline, "timed out waiting for the benchmark topic");
    }
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let status = tokio::task::spawn_blocking(move || child.wait().unwrap()).await.unwrap();
    assert_eq!((status.code(), topic_count().await), (Some(1), 0));
    broker.stop().await;
}

/// Parses the printed JSON records, removes the fields that depend on the topic, and sorts them by timestamp.
fn record_contents(output: &Output) -> Vec<serde_json::Value> {
    let record = |line: String| {
        let mut record: serde_json::Value = serde_json::from_str(&line).unwrap();
        for field in ["topic", "offset", "partitions"] {
            record.as_object_mut().unwrap().remove(field).expect("field should be present");
        }
        record
    };
    let mut all: Vec<_> = stdout_lines(output).into_iter().map(record).collect();
    all.sort_by_key(|record| record["timestamp_ms"].as_i64());
    all
}

/// Produces records that only the JSON format can express, then copies them to a topic with the same number
/// of partitions and to one with more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_copy_preserves_keys_headers_timestamps_nulls_and_binary_data() {
    let broker = start().await;
    for (topic, partitions) in [("a", 3), ("b", 3), ("wide", 7), ("listed", 1)] {
        broker.topic(topic, partitions).await;
    }
    let records = [
        r#"{"key":"k","value":"grün\n\u0000","headers":[{"key":"h","value":"1"},{"key":"h","value_base64":"/w=="}],"timestamp_ms":1700000000001}"#,
        r#"{"key_base64":"/wA=","value":null,"timestamp_ms":1700000000002,"partition":2}"#,
        r#"{"key":"k","value_base64":"/wA=","timestamp_ms":1700000000003}"#,
        r#"{"value":"","timestamp":"2023-11-14T22:13:20.004Z","partition":1}"#,
    ];
    let json = ["--format", "json"];
    let written =
        run_with_stdin(cli(&broker, &[&["produce", "a"], &json[..]].concat()), records.join("\r\n").into())
            .await;
    assert!(written.status.success(), "{}", stderr_text(&written));
    let exported = run(cli(&broker, &["consume", "a", "-o", "json"])).await;
    let copied = record_contents(&exported);
    assert_eq!(
        (copied.len(), &copied[1]["value"], &copied[1]["partition"]),
        (4, &serde_json::Value::Null, &2.into())
    );
    assert_eq!(
        (&copied[0]["value"], &copied[3]["timestamp_ms"]),
        (&"grün\n\0".into(), &1_700_000_000_004_i64.into())
    );
    for topic in ["b", "wide"] {
        let copy =
            run_with_stdin(cli(&broker, &[&["produce", topic], &json[..]].concat()), exported.stdout.clone())
                .await;
        assert!(copy.status.success(), "{}", stderr_text(&copy));
    }
    assert_eq!(record_contents(&run(cli(&broker, &["consume", "b", "-o", "json"])).await), copied);
    // Other tools export records as a multi-line JSON array with values of any type.
    let list = r#"[
      { "key": "k", "value": { "total": 1.50 } },
      { "value": [1, 2] }, { "value": "text" }
    ]"#;
    let listed =
        run_with_stdin(cli(&broker, &[&["produce", "listed"], &json[..]].concat()), list.into()).await;
    assert!(listed.status.success(), "{}", stderr_text(&listed));
    let mut values: Vec<String> =
        record_contents(&run(cli(&broker, &["consume", "listed", "-o", "json"])).await)
            .iter()
            .map(|record| record["value"].as_str().unwrap().to_owned())
            .collect();
    values.sort_unstable();
    assert_eq!(values, ["[1, 2]", "text", "{ \"total\": 1.50 }"]);
    // Copied records are repartitioned by key, so a new record with the same key lands in the same partition.
    assert!(run(cli(&broker, &["produce", "wide", "--key", "k", "new"])).await.status.success());
    let wide_records = record_contents(&run(cli(&broker, &["consume", "wide", "-o", "json"])).await);
    let key_partitions: Vec<_> = wide_records
        .iter()
        .filter(|record| record["key"] == "k")
        .map(|record| &record["partition"])
        .collect();
    assert!(
        key_partitions.len() == 3 && key_partitions.iter().all(|partition| *partition == key_partitions[0]),
        "{wide_records:?}"
    );
    broker.stop().await;
}

/// Uses the same table with three combinations of separator and encoding, as different systems save it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_input_yields_same_records_for_any_separator_and_encoding() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.csv");
    let path = file.to_str().unwrap();
    let csv =
        ["produce", "t", "--format", "csv", "--key-column", "id", "--value-column", "name", "--file", path];
    let text = "id;name\n1;Ada\n2;\"Grace\n\"\"Hopper\"\"\"\n";
    let utf16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let encodings: [Vec<u8>; 3] =
        [text.into(), text.replace(';', ",").into(), utf16(format!("\u{feff}{}", text.replace(';', "\t")))];
    for encoded in encodings {
        std::fs::write(&file, encoded).unwrap();
        let output = run(cli(&broker, &csv)).await;
        assert!(output.status.success(), "{}", stderr_text(&output));
    }
    assert_eq!(
        stdout_lines(&run(cli(&broker, &["consume", "t"])).await),
        ["Ada", "Grace", "\"Hopper\""].repeat(3)
    );
    // A parse error reports its line. Earlier rows are written, and `--start-at` resumes with the remaining
    // ones.
    std::fs::write(&file, "id,name\n3,Alan\n4,Kurt,x\n5,Emmy\n").unwrap();
    let output = run(cli(&broker, &[&csv[..], &["-o", "json"]].concat())).await;
    assert!(
        stderr_text(&output).contains(&format!("{path}:3: "))
            && stderr_text(&output).contains("--start-at 3"),
        "{}",
        stderr_text(&output)
    );
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()["first_unwritten"], 3);
    assert!(run(cli(&broker, &[&csv[..], &["--start-at", "4"]].concat())).await.status.success());
    // `--format whole` and an empty delimiter both produce the file as one record. Splitting into lines keeps
    // every byte and prints a note about it.
    let bytes = b"a\r\n\xff\0b\r\n";
    std::fs::write(&file, bytes).unwrap();
    for single_record_args in [&["--delimiter", ""][..], &["--format", "whole"]] {
        assert!(
            run(cli(&broker, &[&["produce", "t", "--file", path], single_record_args].concat()))
                .await
                .status
                .success()
        );
    }
    let output = run(cli(&broker, &["produce", "t", "--file", path])).await;
    assert!(
        output.status.success() && stderr_text(&output).contains("--format text"),
        "{}",
        stderr_text(&output)
    );
    let read = run(cli(&broker, &["consume", "t", "--from", "-6", "--delimiter", "|"])).await;
    assert_eq!(read.stdout, [&b"Alan|Emmy|"[..], bytes, b"|", bytes, b"|a\r|\xff\0b\r|"].concat());
    // UTF-16 cannot be split into lines byte by byte, so it is decoded as text when no format is given.
    std::fs::write(&file, utf16("\u{feff}Jürgen\r\n".to_owned())).unwrap();
    assert!(run(cli(&broker, &["produce", "t", "--file", path])).await.status.success());
    assert_eq!(stdout_lines(&run(cli(&broker, &["consume", "t", "--from", "-1"])).await), ["Jürgen"]);
    broker.stop().await;
}

#[tokio::test]
async fn private_key_in_place_of_a_setting_is_not_printed() {
    let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    for setting in [format!("tls.key={key}"), key.clone()] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
        command.args(["check-config", "--set", &setting]);
        let output = run(command).await;
        let text = stderr_text(&output) + &stdout_lines(&output).concat();
        assert!(text.contains("[redacted]") && !text.contains(key.lines().nth(1).unwrap()), "{text}");
    }
}

#[test]
fn version_names_the_commit_and_the_feature_level() {
    let output = Command::new(env!("CARGO_BIN_EXE_altair")).arg("--version").output().unwrap();
    let mut git = Command::new("git");
    git.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).args(["--git-dir=.git", "rev-parse", "HEAD"]);
    let head = git.output().ok().filter(|git| git.status.success() && option_env!("SOURCE_COMMIT").is_none());
    let commit = head.map(|head| String::from_utf8_lossy(&head.stdout[..8]).into_owned()).unwrap_or_default();
    let (text, level) = (stdout_lines(&output).concat(), engine::metadata::feature_level::NEWEST);
    assert!(text.starts_with(&format!("altair {} (commit {commit}", env!("CARGO_PKG_VERSION"))), "{text}");
    assert!(text.ends_with(&format!(", feature level {level})")), "{text}");
}
