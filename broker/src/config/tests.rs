//! Tests for loading and validating the broker's configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::*;

mod secrets;
mod sso;

/// Loads a configuration from the given file contents, environment variables and `--set` flags.
fn load_text(text: &[u8], env: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<LoadedConfig, ConfigError> {
    let dir = tempfile::tempdir().expect("create a temporary directory");
    let path = dir.path().join("altair.yaml");
    std::fs::write(&path, text).expect("write the configuration file");
    let args = ConfigLoadInputs {
        file: Some(path),
        env: env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        flags: flags
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned(), "--set".to_owned()))
            .collect(),
    };
    load(&args)
}

fn load_problems(text: &str) -> Vec<ConfigProblem> {
    match load_text(text.as_bytes(), &[], &[]) {
        Err(ConfigError::Invalid(problems)) => problems,
        other => panic!("expected problems, got {other:?}"),
    }
}

fn line_number(problem: &ConfigProblem) -> u64 {
    match &problem.origin {
        ConfigOrigin::File { line, .. } => *line,
        other => panic!("expected a file origin, got {other:?}"),
    }
}

#[test]
fn defaults_are_valid_and_round_trip() {
    let loaded = load_text(b"", &[], &[]).expect("the defaults are valid");
    assert_eq!(loaded.config, BrokerConfig::default());
    let flags: Vec<_> = loaded.settings.iter().map(|s| (s.path, s.value.as_str())).collect();
    let reloaded = load_text(b"", &[], &flags).expect("printed values can be parsed");
    assert_eq!(reloaded.config, loaded.config);
}

#[test]
fn precedence_is_flag_then_environment_then_file_then_default() {
    let file = b"node:\n  id: 2\n  rack: a\ntopics:\n  retention_ms: 3d\n";
    let loaded =
        load_text(file, &[("ALTAIR_NODE__ID", "3"), ("ALTAIR_NODE__RACK", "b")], &[("node.id", "4")])
            .expect("valid");
    assert_eq!((loaded.config.node.id, loaded.config.node.rack.as_str()), (4, "b"));
    assert_eq!(loaded.config.topics.retention_ms, Some(3 * 86_400_000));
    let origin =
        |path: &str| loaded.settings.iter().find(|s| s.path == path).expect("the key exists").origin.clone();
    assert_eq!(origin("node.id"), ConfigOrigin::Flag("--set".to_owned()));
    assert_eq!(origin("node.rack"), ConfigOrigin::Env("ALTAIR_NODE__RACK".to_owned()));
    assert!(matches!(origin("topics.retention_ms"), ConfigOrigin::File { line: 5, .. }));
    assert_eq!(origin("storage.mode"), ConfigOrigin::Default);
}

/// Loads the same file in each encoding and line-ending style that editors produce. The settings and their
/// line numbers must be identical.
#[test]
fn file_is_parsed_the_same_in_every_encoding() {
    let text = "# Größe\nnode:\n  id: 7\n  rack: \"grün\"\n";
    let utf16 =
        |text: &str, order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
    let with_bom = format!("\u{feff}{text}");
    let variants = [
        text.into(),
        with_bom.clone().into(),
        text.replace('\n', "\r\n").into(),
        text.replace('\n', "\r").into(),
        with_bom.replace('\n', "\r\n").into(),
        utf16(&with_bom, u16::to_le_bytes),
        utf16(&with_bom, u16::to_be_bytes),
        utf16(text, u16::to_le_bytes),
        utf16(text, u16::to_be_bytes),
        text.replace("node", "NODE").replace("rack", "Rack").into(),
        "# Größe\n\nnode.id: 7\nnode.rack: grün\n".into(),
    ];
    for variant in variants {
        let loaded = load_text(&variant, &[], &[]).unwrap_or_else(|error| panic!("{variant:?}: {error}"));
        assert_eq!((loaded.config.node.id, loaded.config.node.rack.as_str()), (7, "grün"), "{variant:?}");
        let origin =
            &loaded.settings.iter().find(|setting| setting.path == "node.id").expect("the key exists").origin;
        assert!(matches!(origin, ConfigOrigin::File { line: 3, .. }), "{variant:?}: {origin}");
        assert_eq!(loaded.warnings, [""; 0], "{variant:?}");
    }
    let dashes =
        load_text(b"Storage:\n  Segment-Bytes: 64MiB\n", &[], &[("peer.dead-ms", "5s")]).expect("valid");
    assert_eq!((dashes.config.storage.segment_bytes, dashes.config.peer.dead_ms), (64 << 20, 5_000));
}

#[test]
fn invisible_characters_are_reported_with_their_line() {
    let cases: [(&[u8], u64, &str); 8] = [
        (b"node:\n  id: 1\n\track: a\n", 3, "indented with a tab"),
        (b"node:\n\tid: 1\n", 2, "indented with a tab"),
        ("{“node”: {\"id\": 1}}".as_bytes(), 1, "typographic quote"),
        ("node:\n  id: “1”\n".as_bytes(), 2, "expected an integer"),
        ("node:\n  \u{a0}id: 1\n".as_bytes(), 2, "unknown key; its name contains a non-ASCII space"),
        (b"node:\r  rack: gr\xfcn\r", 2, "byte 0xFC is not valid UTF-8"),
        (b"node:\n  id: 1\n\0", 3, "NUL"),
        (b"node:\n  \"\\e[31m\": 1\n", 2, "unknown key"),
    ];
    for (text, expected_line, expected_message) in cases {
        let Err(ConfigError::Invalid(errors)) = load_text(text, &[], &[]) else {
            panic!("{text:?} was accepted")
        };
        assert!(errors[0].to_string().contains(expected_message), "{text:?}: {}", errors[0]);
        assert_eq!(line_number(&errors[0]), expected_line, "{text:?}: {}", errors[0]);
        assert!(!errors[0].to_string().contains('\u{1b}'), "{}", errors[0]);
    }
    let warnings_for =
        |text: &str, flags: &[(&str, &str)]| load_text(text.as_bytes(), &[], flags).expect("valid").warnings;
    assert!(warnings_for(" \n", &[])[0].contains("is empty"));
    assert!(
        warnings_for("node:\n  rack: “a”\n", &[])[0].contains("node.rack begins with a typographic quote")
    );
    assert!(warnings_for("node:\n  id: 1\nNode:\n  ID: 2\n", &[])[0].contains("overrides the one on line 2"));
    assert!(warnings_for("# nothing\n", &[("storage.data_dir", "data\r")])[0].contains("control character"));
    assert!(warnings_for("tls:\n  cert: broker.pem\n", &[])[0].contains("nothing is encrypted"));
}

#[test]
fn json_file_is_accepted() {
    let loaded = load_text(
        br#"{"node": {"id": 7}, "cluster": {"seeds": ["a:1", "b:2"], "bootstrap_expect": 2}}"#,
        &[],
        &[],
    );
    let config = loaded.expect("valid").config;
    assert_eq!(config.node.id, 7);
    assert_eq!(config.cluster.seeds, ["a:1", "b:2"]);
}

#[test]
fn variables_are_expanded_with_defaults_and_escapes() {
    let file = b"node:\n  id: ${ID}\n  rack: \"${RACK:-r1}-$${x}\"\nstorage:\n  data_dir: ${HOME_DIR:-/tmp}/altair\n";
    let config = load_text(file, &[("ID", "5")], &[]).expect("valid").config;
    assert_eq!((config.node.id, config.node.rack.as_str()), (5, "r1-${x}"));
    assert_eq!(config.storage.data_dir, PathBuf::from("/tmp/altair"));
    let missing = load_problems("node:\n  id: ${ID}\n");
    assert_eq!(line_number(&missing[0]), 2);
    assert!(missing[0].message.contains("ID is not set"), "{}", missing[0]);
}

#[test]
fn durations_and_sizes_parse_with_and_without_units() {
    let file = b"storage:\n  flush_interval_ms: 250ms\n  segment_bytes: 64MiB\n  wal_outstanding_max: 2147483648\ntopics:\n  retention_ms: none\n  retention_bytes: 10GiB\npeer:\n  dead_ms: 900\n";
    let config = load_text(file, &[], &[]).expect("valid").config;
    assert_eq!(config.storage.flush_interval_ms, 250);
    assert_eq!(config.storage.segment_bytes, 64 << 20);
    assert_eq!(config.storage.wal_outstanding_max, 2 << 30);
    assert_eq!((config.topics.retention_ms, config.topics.retention_bytes), (None, Some(10 << 30)));
    assert_eq!(config.peer.dead_ms, 900);
}

#[test]
fn unit_m_causes_a_warning_only_in_a_duration() {
    let file = b"topics:\n  retention: 1M\n  retention_bytes: 900M\n";
    let warnings = load_text(file, &[], &[]).expect("valid").warnings;
    assert!(warnings.len() == 1 && warnings[0].contains("retention_ms: the unit M"), "{warnings:?}");
}

#[test]
fn unknown_key_reports_its_line_and_a_suggestion() {
    let cases = [
        ("node:\n  id: 1\n  rak: a\n", 3, "node.rack"),
        ("storage:\n  datadir: x\n", 2, "storage.data_dir"),
        ("\n\ndata_dir: x\n", 3, "storage.data_dir"),
        ("strage:\n  mode: disk\n", 1, "storage"),
        ("node:\n  segment_bytes: 1GiB\n", 2, "storage.segment_bytes"),
    ];
    for (text, expected_line, name) in cases {
        let errors = load_problems(text);
        assert_eq!(
            (line_number(&errors[0]), errors[0].hint.as_str()),
            (expected_line, name),
            "{text:?}: {}",
            errors[0]
        );
    }
    assert_eq!(load_problems("wibblewobble: 1\n")[0].hint, "");
}

#[test]
fn unknown_environment_key_or_flag_is_rejected_by_name() {
    let error = load_text(b"", &[("ALTAIR_STORAGE__DATADIR", "x")], &[]).expect_err("unknown");
    assert!(error.to_string().contains("env ALTAIR_STORAGE__DATADIR"), "{error}");
    assert!(error.to_string().contains("try: storage.data_dir"), "{error}");
    let error = load_text(b"", &[], &[("grpc.adr", "x")]).expect_err("unknown");
    assert!(error.to_string().contains("try: grpc.addr"), "{error}");
    let error =
        load_text(b"", &[("ALTAIR_STORAGE__DATA_DIR", "/srv/caf\u{fffd}")], &[]).expect_err("invalid UTF-8");
    assert!(error.to_string().contains("not UTF-8"), "{error}");
    assert!(load_text(b"", &[("ALTAIR_IMAGE", "x"), ("ALTAIR_ADDR", "y")], &[]).is_ok());
}

#[test]
fn variable_with_single_underscore_separator_causes_a_warning() {
    for (misspelled, correct) in
        [("ALTAIR_NODE_ID", "ALTAIR_NODE__ID"), ("ALTAIR_STORAGE_DATA_DIR", "ALTAIR_STORAGE__DATA_DIR")]
    {
        let warnings = load_text(b"", &[(misspelled, "7")], &[]).expect("valid").warnings;
        let mentions_both = |warning: &String| warning.contains(misspelled) && warning.contains(correct);
        assert!(warnings.iter().any(mentions_both), "{misspelled}: {warnings:?}");
    }
}

#[test]
fn duplicate_key_error_is_written_for_operators() {
    let errors = load_problems("node:\n  id: 1\n  id: 2\n");
    assert_eq!(line_number(&errors[0]), 3);
    assert!(!errors[0].message.contains("Options"), "the message exposes parser options: {}", errors[0]);
}

#[test]
fn invalid_values_report_key_and_line() {
    let cases = [
        ("node:\n  id: one\n", 2, "node.id"),
        ("node:\n  id: 0\n", 2, "node.id"),
        ("node:\n  id: -3\n", 2, "node.id"),
        ("node:\n  id: 4294967296\n", 2, "node.id"),
        ("node:\n  id: 1.5\n", 2, "node.id"),
        ("node:\n  id: [1]\n", 2, "node.id"),
        ("node:\n  rack: 12\n", 2, "node.rack"),
        ("node: 3\n", 1, "node"),
        ("grpc:\n  addr: localhost\n", 2, "grpc.addr"),
        ("grpc:\n  addr: 127.0.0.1:99999\n", 2, "grpc.addr"),
        ("storage:\n  mode: tape\n", 2, "storage.mode"),
        ("storage:\n  fsync: maybe\n", 2, "storage.fsync"),
        ("storage:\n  segment_bytes: 12 potatoes\n", 2, "storage.segment_bytes"),
        ("storage:\n  segment_bytes: 1KiB\n", 2, "storage.segment_bytes"),
        ("topics:\n  retention_ms: -1\n", 2, "topics.retention_ms"),
        ("topics:\n  default_rf: 0\n", 2, "topics.default_rf"),
        ("cluster:\n  metadata_voters: 4\n", 2, "cluster.metadata_voters"),
        ("cluster:\n  bootstrap_expect: 3\n", 2, "cluster.bootstrap_expect"),
        ("cluster:\n  bootstrap_expect: 1\n  seeds: [\"nohost\"]\n", 3, "cluster.seeds"),
        ("peer:\n  beat_ms: 500ms\n  dead_ms: 600ms\n", 3, "peer.dead_ms"),
        ("http:\n  addr: 127.0.0.1:7400\n", 2, "http.addr"),
    ];
    for (text, expected_line, key) in cases {
        let errors = load_problems(text);
        assert_eq!(
            (line_number(&errors[0]), errors[0].key.as_str()),
            (expected_line, key),
            "{text:?}: {}",
            errors[0]
        );
    }
}

#[test]
fn seeds_without_bootstrap_expect_are_rejected() {
    let errors = load_problems("cluster:\n  seeds: [\"a:7500\", \"b:7500\", \"c:7500\"]\n");
    assert_eq!(errors[0].key, "cluster.bootstrap_expect");
    assert_eq!(errors[0].hint, "cluster.bootstrap_expect: 3");
    // With one seed, the hint counts this broker and the seed, or only one broker if this broker is the seed.
    let errors = load_problems("cluster:\n  seeds: [\"a:7500\"]\n");
    assert_eq!(errors[0].hint, "cluster.bootstrap_expect: 2");
    let errors = load_problems("cluster:\n  seeds: [\"127.0.0.1:7500\"]\n");
    assert_eq!(errors[0].hint, "cluster.bootstrap_expect: 1");
}

#[test]
fn invalid_string_settings_are_rejected() {
    let cases = [
        ("telemetry.log_level", "verbose"),
        ("telemetry.log_level", ""),
        ("telemetry.log_level", "info,broker=loud"),
        ("grpc.advertise", "::1:7400"),
        ("grpc.advertise", "0.0.0.0:7400"),
        ("http.advertise", "[::]:8080"),
        ("peer.advertise", "0.0.0.0:7500"),
        ("http.hosts", "https://altair.example.com"),
        ("http.hosts", "altair.example.com:8080"),
        ("push.allow", "10.0.0.0/33"),
        ("push.allow", "http://localhost"),
        ("cluster.name", "\u{1b}[31mred"),
        ("cluster.name", ""),
        ("node.rack", "a\nb"),
        ("storage.data_dir", "a\0b"),
    ];
    for (key, value) in cases {
        match load_text(b"", &[], &[(key, value)]) {
            Err(ConfigError::Invalid(errors)) => assert_eq!(errors[0].key, key, "{value:?}: {}", errors[0]),
            other => panic!("{key}={value:?} was accepted: {other:?}"),
        }
    }
    for level in
        ["info", "WARN", "off", "info,broker::raft=debug", "broker=debug", "debug,h2", "info,", "trace"]
    {
        assert!(load_text(b"", &[], &[("telemetry.log_level", level)]).is_ok(), "{level}");
    }
}

#[test]
fn wildcard_listener_requires_a_host_to_advertise() {
    let wildcard = ("grpc.addr", "0.0.0.0:7400");
    assert!(load_text(b"", &[], &[wildcard]).is_ok(), "peer.addr names a host");
    let error = load_text(b"", &[], &[wildcard, ("peer.addr", "0.0.0.0:7500")]).expect_err("no host");
    assert!(error.to_string().contains("grpc.advertise: <name of this host>:7400"), "{error}");
    let with_advertise = [wildcard, ("peer.addr", "0.0.0.0:7500"), ("peer.advertise", "altair-1:7500")];
    assert!(load_text(b"", &[], &with_advertise).is_ok());
}

#[test]
fn all_problems_are_reported_together() {
    let errors = load_problems("node:\n  id: x\n  rak: y\nstorage:\n  mode: tape\n");
    assert_eq!(errors.len(), 3, "{errors:?}");
    let errors = load_problems("node:\n  id: 0\ncluster:\n  metadata_voters: 2\n");
    assert_eq!(errors.len(), 2, "{errors:?}");
}

#[test]
fn malformed_files_are_rejected_without_panicking() {
    let cases: [&[u8]; 9] = [
        b"\xff\xfe\x00\x01",
        b"\x00\x00\x00",
        b"[1, 2, 3]",
        b"just text",
        b"node: {id: 1",
        b"node:\n\tid: 1\n",
        b"node:\n  id: 1\n  id: 2\n",
        b"a: &a [*a, *a]",
        b"{{{{{{{{{{{{{{{{",
    ];
    for text in cases {
        let error = load_text(text, &[], &[]).expect_err("garbage");
        assert!(matches!(error, ConfigError::Invalid(_)), "{text:?}: {error}");
    }
    let huge = vec![b'#'; (1 << 20) + 1];
    assert!(load_text(&huge, &[], &[]).expect_err("too large").to_string().contains("bytes"));
    let args = ConfigLoadInputs { file: Some(std::env::temp_dir()), ..ConfigLoadInputs::default() };
    assert!(load(&args).expect_err("not a file").to_string().contains("this is a directory"));
}

proptest::proptest! {
    #[test]
    fn arbitrary_text_never_panics(text in "[ -~\n]{0,200}") {
        let _ = load_text(text.as_bytes(), &[], &[]);
    }
}

#[test]
fn missing_file_is_an_error_only_if_specified() {
    let args = ConfigLoadInputs {
        file: Some(PathBuf::from("/nonexistent/altair.yaml")),
        env: BTreeMap::new(),
        flags: Vec::new(),
    };
    assert!(matches!(load(&args), Err(ConfigError::Unreadable { .. })));
    assert!(load(&ConfigLoadInputs::default()).is_ok());
}

#[test]
fn every_key_is_documented() {
    for section in BrokerConfig::default().sections() {
        assert!(!section.about().is_empty() && !section.keys().is_empty(), "{}", section.name());
        for key in section.keys() {
            assert!(key.description.len() > 10, "{}", key.path);
        }
    }
}

#[test]
fn docs_config_md_is_up_to_date() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/config.md");
    let stale = std::fs::read_to_string(page).expect("docs/config.md") != render_reference();
    assert!(!stale, "run: cargo run --bin altair -- check-config --reference > docs/config.md");
}
