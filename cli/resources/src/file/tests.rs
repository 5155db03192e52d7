//! Tests the syntax, the errors and the JSON Schema of resource files.

use std::os::unix::fs::symlink;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::*;
use crate::model::Secret;

const SAMPLE: &str = include_str!("../../samples/shop.yaml");

fn resources(text: impl AsRef<[u8]>) -> ResourceSet {
    ResourceSet { sources: Default::default(), ..parse("f", text.as_ref()).unwrap() }
}

#[test]
fn unit_m_means_months_and_causes_a_warning() {
    let set = resources(
        "topics: [{name: t, config: {min.compaction.lag.ms: 1M, segment_bytes: 1M}, labels: {a_ms: 1M}}]\n\
         queues: [{name: q, topics: [t], ttl_ms: 1M}]\n\
         crons: [{name: c, topic: t, schedule: '@every 5M'}]",
    );
    assert_eq!(Vec::from_iter(set.topics["t"].config.values()), ["1month", "1M"]);
    assert_eq!(set.warnings.len(), 3, "{:?}", set.warnings);
    for (line, warning) in (1..).zip(&set.warnings) {
        assert!(
            warning.starts_with(&format!("f:{line}: ")) && warning.contains("m for minutes"),
            "{warning}"
        );
    }
}

#[test]
fn equivalent_spellings_declare_the_same_resources() {
    let set = resources(SAMPLE);
    assert_eq!(
        set.topics.values().map(|topic| topic.partitions).collect::<Vec<_>>(),
        [Some(3), Some(2), None]
    );
    assert_eq!(set.queues["billing"].settings.lease_ms, Some(60_000));
    assert_eq!((set.acls.len(), set.quotas["user/billing"].fetch_bytes), (3, Some(10 << 20)));
    let json: Value = serde_saphyr::from_str(SAMPLE).unwrap();
    let windows = format!("\u{feff}{}", SAMPLE.replace('\n', "\r\n"));
    assert_eq!(resources(windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()), set);
    for text in [
        windows,
        json.to_string(),
        format!("{json:#}").replace("  ", "\t"),
        SAMPLE.replace("users:", "---\n# empty\n---\nowner: shop\ntopics:\nusers:"),
        SAMPLE.replace("<<: *defaults", "!!merge <<: [*defaults, {partitions: 9}]"),
    ] {
        assert_eq!(resources(&text), set, "{text}");
    }
    assert_eq!(resources("topics: [{name: 007, labels: {no: 1.10}}]").topics["007"].labels["no"], "1.10");
    assert_eq!(
        ["topics: []", "topics:", "x-a: []"].map(|text| resources(text).has_lists),
        [true, false, false]
    );
}

#[test]
fn queue_settings_accept_the_names_of_the_rest_api() {
    let file = |keys: String| format!("subscriptions: [{{name: s, topics: [t], to: u, {keys}}}]");
    for (key, alias) in [
        ("start", "from"),
        ("initial_backoff_ms", "backoff_initial_ms"),
        ("max_backoff_ms", "backoff_max_ms"),
        ("dead_letter_topic", "dead_letters"),
    ] {
        assert_eq!(resources(file(format!("{alias}: 5s"))), resources(file(format!("{key}: 5s"))));
        let error = parse("f", file(format!("{key}: 5s, {alias}: 6s")).as_bytes()).unwrap_err();
        assert!(error.to_string().contains("same setting"), "{error}");
    }
}

#[test]
fn errors_name_the_line_and_no_secret() {
    for (text, expected) in [
        ("\ntopic: []", r#"unknown key "topic"; did you mean "topics"?"#),
        ("\nwebhooks: []", r#"declare webhooks under "subscriptions""#),
        ("topics:\n- retention.ms: 1d", r#"declare retention.ms under "config""#),
        ("crons:\n- schedule: */5 * * * *", "quote the schedule"),
        ("crons:\n- schedule: * * * * *", "quote the schedule"),
        ("crons:\n- {value: planted, schedule: @daily}", "quote the schedule"),
        ("crons:\n- {topic: t, schedule: 0 9,17 * * *}", "quote the schedule"),
        ("acls:\n- principal: *", "quote a value"),
        ("users:\n- password: @planted", "quote a value"),
        ("queues:\n- retention_ms: 1d", "did you mean"),
        ("topics:\n- nmae: a", r#"did you mean "name"?"#),
        ("x-a: &a\n  partitons: 1\ntopics: [{<<: *a}]", r#"did you mean "partitions"?"#),
        ("topics:\n- config: {retension_ms: 1}", r#"did you mean "retention_ms"?"#),
        ("topics:\n- config: {log.retention.ms: 1}", r#"did you mean "retention.ms"?"#),
        ("topics:\n- config: {LOG_RETENTION_BYTES: 1}", r#"did you mean "retention_bytes"?"#),
        ("topics:\n- config: {log.retention.hours: 1}", "with a unit"),
        ("topics:\n- config: {min_isr: 1, min.insync.replicas: 2}", "same setting"),
        ("topics:\n- partitions: -1", "partitions: expected an integer"),
        ("topics:\n- {partitions: 1}", r#""name" is missing"#),
        ("topics: []\ntopics: []", "duplicate key"),
        ("queues: [&q {name: a, topics: [t]}]\nsubscriptions: [*q]", "already declared at f:1"),
        ("owner: a\n--- {owner: b}", "differs"),
        ("acls:\n- allow: [raed]", r#"did you mean "read"?"#),
        ("acls:\n- host:\n\n  topic: t", "host: the value is missing"),
        ("acls:\n- {principal: a, topic: t, group: g}", "exactly one"),
        ("schemas: [&s {subject: a, text: b, version: 1},\n *s]", "must increase"),
        ("\nx-a: &a [*a]", "anchor"),
        ("users:\n- {password: a,planted}", "{env: NAME}"),
        ("users:\n- password: {planted}", "{env: NAME}"),
        ("users:\n- {password:planted}", r#"after "password""#),
        ("users:\n- password: *planted", "invalid YAML"),
        ("users:\n- password: !planted a", "tags"),
        ("users:\n- {name: a, password: {env: planted}}", "environment variable"),
        ("users:\n- {name: a, password: {env: A_PASSWORD}}", "A_PASSWORD"),
        ("subscriptions:\n- {name: a, topics: [t], url: u, headers: {key:planted}}", "name: value"),
    ] {
        let error = parse("f", text.as_bytes()).unwrap_err().to_string();
        assert!(
            error.contains("f:2: ") && error.contains(expected) && !error.contains("planted"),
            "{text}\n{error}"
        );
    }
}

#[test]
fn expansion_is_bounded_but_one_anchor_can_serve_many_topics() {
    let mut bomb = "x-0: &a0 [x]\n".to_owned();
    bomb.extend(
        (0..70).map(|level| format!("x-{next}: &a{next} [*a{level}, *a{level}]\n", next = level + 1)),
    );
    for (text, expected) in [(bomb, "too large"), ("- ".repeat(10_000), "too deeply")] {
        assert!(parse("f", text.as_bytes()).unwrap_err().message.contains(expected), "{expected}");
    }
    let mut text = "x-a: &a {partitions: 2}\ntopics:\n".to_owned();
    text.extend((0..1_000).map(|number| format!("- {{<<: *a, name: t{number}}}\n")));
    assert_eq!(resources(text).topics.len(), 1_000);
    let mut reader = InputReader { remaining_bytes: 10, referenced: BTreeSet::new() };
    assert!(reader.read_bytes(io::repeat(b' ')).is_err());
}

#[test]
fn config_map_is_loaded_with_its_schemas_and_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let load_root = || load(&[root.to_owned()]);
    std::fs::create_dir_all(root.join("..2026/team")).unwrap();
    let write = |name: &str, text: &str| std::fs::write(root.join("..2026").join(name), text).unwrap();
    write("a.json", r#"{"type": "string"}"#);
    write("b.yaml", "schemas: [{subject: s, file: a.json}]");
    write("team/c.YML", "users: [{name: a, password: {file: secret}}, {name: b, password: {env: PATH}}]");
    write("team/secret", "\u{feff}planted \r\n");
    symlink("..2026", root.join("..data")).unwrap();
    assert!(load_root().unwrap_err().message.contains("has no .yaml"));
    for name in ["a.json", "b.yaml", "team"] {
        symlink(format!("..data/{name}"), root.join(name)).unwrap();
    }
    symlink(".", root.join("loop")).unwrap();
    let set = load(&[root.to_owned(), root.join("team")]).unwrap();
    assert_eq!(set.subjects["s"].versions[0].schema.schema_type, "JSON");
    assert_eq!(set.users["a"].password, Some(Secret("planted ".to_owned())));
    assert_eq!(set.users["b"].password, std::env::var("PATH").ok().map(Secret));

    write("team/secret", "whsec_planted");
    for (name, text, expected) in [
        ("b.yaml", "", "a.json:1: unknown key"),
        ("b.yaml", "subscriptions: [{name: a, topics: [t], url: u, secret: {file: team/secret}}]", "whsec_"),
        ("team/secret", "\n", "is empty"),
    ] {
        write(name, text);
        let error = load_root().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("planted"), "{error}");
    }
    symlink("missing", root.join("dangling")).unwrap();
    assert!(load_root().unwrap_err().message.contains("dangling"));
}

#[test]
fn json_schema_is_current_and_agrees_with_the_parser() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/resource-file.schema.json");
    let expected = format!("{:#}\n", json_schema());
    if std::env::var_os("ALTAIR_BLESS").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == expected,
        "the schema is stale: run this test with ALTAIR_BLESS=1"
    );
    let validator = jsonschema::validator_for(&json_schema()).unwrap();
    let is_valid = |text: &str| validator.is_valid(&serde_saphyr::from_str::<Value>(text).unwrap());
    assert!(is_valid(SAMPLE));
    for word in ["owner", "labels", "retention_ms", "describe", "true", "5", "text"] {
        let text = SAMPLE.replace(word, "typo");
        assert!(!is_valid(&text) && parse("f", text.as_bytes()).is_err(), "{word}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn json_strings_are_read_verbatim(name in "\\PC{1,20}", value in any::<Vec<char>>()) {
        let value = String::from_iter(value);
        let set = resources(json!({"topics": [{"name": name, "labels": {"key": value}}]}).to_string());
        prop_assert_eq!(&set.topics[&name].labels["key"], &value);
    }

    #[test]
    fn edited_file_is_accepted_or_rejected_with_a_line(
        start in 0..SAMPLE.len() - 8, length in 0..8_usize, edit in "[ -~\n\té]{0,6}",
    ) {
        let text = format!("{}{edit}{}", &SAMPLE[..start], &SAMPLE[start + length..]);
        if let Err(error) = parse("f", text.as_bytes()) {
            let line: usize = error.message.split(':').nth(1).unwrap().parse().unwrap();
            prop_assert!((1..=text.lines().count() + 1).contains(&line), "{}", error);
        }
    }
}
