//! Tests for loading and validating the broker's configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::*;

mod secrets;

/// Loads a configuration from the given file contents, environment variables and `--set` flags.
fn load_text(text: &[u8], env: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<Loaded, ConfigError> {
    let dir = tempfile::tempdir().expect("create a temporary directory");
    let path = dir.path().join("altair.yaml");
    std::fs::write(&path, text).expect("write the configuration file");
    let args = LoadArgs {
        file: Some(path),
        env: env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        flags: flags
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned(), "--set".to_owned()))
            .collect(),
    };
    load(&args)
}

fn problems(text: &str) -> Vec<Problem> {
    match load_text(text.as_bytes(), &[], &[]) {
        Err(ConfigError::Invalid(problems)) => problems,
        other => panic!("expected problems, got {other:?}"),
    }
}

fn line(problem: &Problem) -> u64 {
    match &problem.origin {
        Origin::File { line, .. } => *line,
        other => panic!("expected a file origin, got {other:?}"),
    }
}

#[test]
fn defaults_are_valid_and_every_one_reads_back_as_itself() {
    let loaded = load_text(b"", &[], &[]).expect("the defaults are valid");
    assert_eq!(loaded.config, BrokerConfig::default());
    let flags: Vec<_> = loaded.settings.iter().map(|s| (s.path, s.value.as_str())).collect();
    let again = load_text(b"", &[], &flags).expect("printed values can be parsed");
    assert_eq!(again.config, loaded.config);
}

#[test]
fn flag_beats_environment_beats_file_beats_default() {
    let file = b"node:\n  id: 2\n  rack: a\ntopics:\n  retention_ms: 3d\n";
    let loaded =
        load_text(file, &[("ALTAIR_NODE__ID", "3"), ("ALTAIR_NODE__RACK", "b")], &[("node.id", "4")])
            .expect("valid");
    assert_eq!((loaded.config.node.id, loaded.config.node.rack.as_str()), (4, "b"));
    assert_eq!(loaded.config.topics.retention_ms, Some(3 * 86_400_000));
    let origin =
        |path: &str| loaded.settings.iter().find(|s| s.path == path).expect("the key exists").origin.clone();
    assert_eq!(origin("node.id"), Origin::Flag("--set".to_owned()));
    assert_eq!(origin("node.rack"), Origin::Env("ALTAIR_NODE__RACK".to_owned()));
    assert!(matches!(origin("topics.retention_ms"), Origin::File { line: 5, .. }));
    assert_eq!(origin("storage.mode"), Origin::Default);
}

/// Loads the same file in each encoding and line-ending style that editors produce. The settings and their
/// line numbers must be identical.
#[test]
fn a_file_says_the_same_however_it_was_saved() {
    let text = "# Größe\nnode:\n  id: 7\n  rack: \"grün\"\n";
    let wide =
        |text: &str, order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
    let marked = format!("\u{feff}{text}");
    let forms = [
        text.into(),
        marked.clone().into(),
        text.replace('\n', "\r\n").into(),
        text.replace('\n', "\r").into(),
        marked.replace('\n', "\r\n").into(),
        wide(&marked, u16::to_le_bytes),
        wide(&marked, u16::to_be_bytes),
        wide(text, u16::to_le_bytes),
        wide(text, u16::to_be_bytes),
        text.replace("node", "NODE").replace("rack", "Rack").into(),
        "# Größe\n\nnode.id: 7\nnode.rack: grün\n".into(),
    ];
    for form in forms {
        let loaded = load_text(&form, &[], &[]).unwrap_or_else(|error| panic!("{form:?}: {error}"));
        assert_eq!((loaded.config.node.id, loaded.config.node.rack.as_str()), (7, "grün"), "{form:?}");
        let origin =
            &loaded.settings.iter().find(|setting| setting.path == "node.id").expect("the key exists").origin;
        assert!(matches!(origin, Origin::File { line: 3, .. }), "{form:?}: {origin}");
        assert_eq!(loaded.warnings, [""; 0], "{form:?}");
    }
    let dashes =
        load_text(b"Storage:\n  Segment-Bytes: 64MiB\n", &[], &[("peer.dead-ms", "5s")]).expect("valid");
    assert_eq!((dashes.config.storage.segment_bytes, dashes.config.peer.dead_ms), (64 << 20, 5_000));
}

#[test]
fn what_no_editor_shows_is_named_with_its_line() {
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
    for (text, at, said) in cases {
        let Err(ConfigError::Invalid(found)) = load_text(text, &[], &[]) else {
            panic!("{text:?} was accepted")
        };
        assert!(found[0].to_string().contains(said), "{text:?}: {}", found[0]);
        assert_eq!(line(&found[0]), at, "{text:?}: {}", found[0]);
        assert!(!found[0].to_string().contains('\u{1b}'), "{}", found[0]);
    }
    let warned =
        |text: &str, flags: &[(&str, &str)]| load_text(text.as_bytes(), &[], flags).expect("valid").warnings;
    assert!(warned(" \n", &[])[0].contains("is empty"));
    assert!(warned("node:\n  rack: “a”\n", &[])[0].contains("node.rack begins with a typographic quote"));
    assert!(warned("node:\n  id: 1\nNode:\n  ID: 2\n", &[])[0].contains("overrides the one on line 2"));
    assert!(warned("# nothing\n", &[("storage.data_dir", "data\r")])[0].contains("control character"));
    assert!(warned("tls:\n  cert: broker.pem\n", &[])[0].contains("nothing is encrypted"));
}

#[test]
fn json_is_read_like_yaml() {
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
    let missing = problems("node:\n  id: ${ID}\n");
    assert_eq!(line(&missing[0]), 2);
    assert!(missing[0].message.contains("ID is not set"), "{}", missing[0]);
}

#[test]
fn durations_and_sizes_are_read_with_units_and_without() {
    let file = b"storage:\n  flush_interval_ms: 250ms\n  segment_bytes: 64MiB\n  wal_outstanding_max: 2147483648\ntopics:\n  retention_ms: none\n  retention_bytes: 10GiB\npeer:\n  dead_ms: 900\n";
    let config = load_text(file, &[], &[]).expect("valid").config;
    assert_eq!(config.storage.flush_interval_ms, 250);
    assert_eq!(config.storage.segment_bytes, 64 << 20);
    assert_eq!(config.storage.wal_outstanding_max, 2 << 30);
    assert_eq!((config.topics.retention_ms, config.topics.retention_bytes), (None, Some(10 << 30)));
    assert_eq!(config.peer.dead_ms, 900);
}

#[test]
fn an_unknown_key_names_its_line_and_the_nearest_right_name() {
    let cases = [
        ("node:\n  id: 1\n  rak: a\n", 3, "node.rack"),
        ("storage:\n  datadir: x\n", 2, "storage.data_dir"),
        ("\n\ndata_dir: x\n", 3, "storage.data_dir"),
        ("strage:\n  mode: disk\n", 1, "storage"),
        ("node:\n  segment_bytes: 1GiB\n", 2, "storage.segment_bytes"),
    ];
    for (text, at, name) in cases {
        let found = problems(text);
        assert_eq!((line(&found[0]), found[0].hint.as_str()), (at, name), "{text:?}: {}", found[0]);
    }
    assert_eq!(problems("wibblewobble: 1\n")[0].hint, "");
}

#[test]
fn an_unknown_environment_key_or_flag_is_refused_with_its_name() {
    let refused = load_text(b"", &[("ALTAIR_STORAGE__DATADIR", "x")], &[]).expect_err("unknown");
    assert!(refused.to_string().contains("env ALTAIR_STORAGE__DATADIR"), "{refused}");
    assert!(refused.to_string().contains("try: storage.data_dir"), "{refused}");
    let refused = load_text(b"", &[], &[("grpc.adr", "x")]).expect_err("unknown");
    assert!(refused.to_string().contains("try: grpc.addr"), "{refused}");
    let refused =
        load_text(b"", &[("ALTAIR_STORAGE__DATA_DIR", "/srv/caf\u{fffd}")], &[]).expect_err("invalid UTF-8");
    assert!(refused.to_string().contains("not UTF-8"), "{refused}");
    assert!(load_text(b"", &[("ALTAIR_IMAGE", "x"), ("ALTAIR_ADDR", "y")], &[]).is_ok());
}

#[test]
fn a_variable_with_one_underscore_for_the_dot_is_not_ignored_in_silence() {
    for (written, meant) in
        [("ALTAIR_NODE_ID", "ALTAIR_NODE__ID"), ("ALTAIR_STORAGE_DATA_DIR", "ALTAIR_STORAGE__DATA_DIR")]
    {
        let warnings = load_text(b"", &[(written, "7")], &[]).expect("valid").warnings;
        let is_named = |warning: &String| warning.contains(written) && warning.contains(meant);
        assert!(warnings.iter().any(is_named), "{written}: {warnings:?}");
    }
}

#[test]
fn a_key_that_stands_twice_is_explained_to_the_author_of_the_file() {
    let found = problems("node:\n  id: 1\n  id: 2\n");
    assert_eq!(line(&found[0]), 3);
    assert!(!found[0].message.contains("Options"), "the message exposes parser options: {}", found[0]);
}

#[test]
fn wrong_types_and_impossible_values_name_key_and_line() {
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
    for (text, at, key) in cases {
        let found = problems(text);
        assert_eq!((line(&found[0]), found[0].key.as_str()), (at, key), "{text:?}: {}", found[0]);
    }
}

#[test]
fn seeds_without_bootstrap_expect_are_refused() {
    let found = problems("cluster:\n  seeds: [\"a:7500\", \"b:7500\", \"c:7500\"]\n");
    assert_eq!(found[0].key, "cluster.bootstrap_expect");
    assert_eq!(found[0].hint, "cluster.bootstrap_expect: 3");
    // With one seed, the hint counts this broker and the seed, or only one broker if this broker is the seed.
    let found = problems("cluster:\n  seeds: [\"a:7500\"]\n");
    assert_eq!(found[0].hint, "cluster.bootstrap_expect: 2");
    let found = problems("cluster:\n  seeds: [\"127.0.0.1:7500\"]\n");
    assert_eq!(found[0].hint, "cluster.bootstrap_expect: 1");
}

#[test]
fn texts_that_cannot_work_are_refused() {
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
            Err(ConfigError::Invalid(found)) => assert_eq!(found[0].key, key, "{value:?}: {}", found[0]),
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
fn clients_are_told_a_host_or_the_start_is_refused() {
    let any = ("grpc.addr", "0.0.0.0:7400");
    assert!(load_text(b"", &[], &[any]).is_ok(), "peer.addr names a host");
    let nowhere = load_text(b"", &[], &[any, ("peer.addr", "0.0.0.0:7500")]).expect_err("no host");
    assert!(nowhere.to_string().contains("grpc.advertise: <name of this host>:7400"), "{nowhere}");
    let named = [any, ("peer.addr", "0.0.0.0:7500"), ("peer.advertise", "altair-1:7500")];
    assert!(load_text(b"", &[], &named).is_ok());
}

#[test]
fn all_problems_are_told_at_once() {
    let found = problems("node:\n  id: x\n  rak: y\nstorage:\n  mode: tape\n");
    assert_eq!(found.len(), 3, "{found:?}");
    let found = problems("node:\n  id: 0\ncluster:\n  metadata_voters: 2\n");
    assert_eq!(found.len(), 2, "{found:?}");
}

#[test]
fn garbage_is_refused_and_never_panics() {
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
        let refused = load_text(text, &[], &[]).expect_err("garbage");
        assert!(matches!(refused, ConfigError::Invalid(_)), "{text:?}: {refused}");
    }
    let huge = vec![b'#'; (1 << 20) + 1];
    assert!(load_text(&huge, &[], &[]).expect_err("too large").to_string().contains("bytes"));
    let args = LoadArgs { file: Some(std::env::temp_dir()), ..LoadArgs::default() };
    assert!(load(&args).expect_err("not a file").to_string().contains("this is a directory"));
}

proptest::proptest! {
    #[test]
    fn any_text_is_read_or_refused(text in "[ -~\n]{0,200}") {
        let _ = load_text(text.as_bytes(), &[], &[]);
    }
}

#[test]
fn a_named_file_that_is_missing_is_an_error_and_a_usual_one_is_not() {
    let args = LoadArgs {
        file: Some(PathBuf::from("/nonexistent/altair.yaml")),
        env: BTreeMap::new(),
        flags: Vec::new(),
    };
    assert!(matches!(load(&args), Err(ConfigError::Unreadable { .. })));
    assert!(load(&LoadArgs::default()).is_ok());
}

#[test]
fn every_key_is_documented() {
    for section in BrokerConfig::default().sections() {
        assert!(!section.about().is_empty() && !section.keys().is_empty(), "{}", section.name());
        for key in section.keys() {
            assert!(key.meaning.len() > 10, "{}", key.path);
        }
    }
}

#[test]
fn docs_config_md_is_up_to_date() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/config.md");
    let stale = std::fs::read_to_string(page).expect("docs/config.md") != reference();
    assert!(!stale, "run: cargo run --bin altair -- check-config --reference > docs/config.md");
}
