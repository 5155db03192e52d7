//! Checks that a test varies each setting that changes storage or replication.

use super::tree::{read_file, workspace_files};

const PREFIXES: [&str; 7] = [
    "topics.default_rf",
    "topics.grow_internal_topics",
    "cluster.",
    "peer.",
    "remote_storage.",
    "replica.",
    "storage.",
];
/// The name is only a label. The others shape the requests to a bucket, which the S3 client's own tests cover.
const EXCEPTIONS: [&str; 4] = [
    "cluster.name",
    "remote_storage.addressing_style",
    "remote_storage.kms_key_id",
    "remote_storage.server_side_encryption",
];

/// Parses a product of numbers, sizes or durations in lowercase, such as `64 * mib` or `1s`, as bytes or milliseconds.
fn parse_quantity(text: &str) -> Option<u64> {
    let parse_factor = |factor: &str| {
        let unit = factor.trim_start_matches(|c: char| c.is_ascii_digit());
        let scale: u64 = match unit {
            "" | "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "kib" => 1 << 10,
            "mib" => 1 << 20,
            "gib" => 1 << 30,
            _ => return None,
        };
        Some(scale * factor.strip_suffix(unit)?.parse::<u64>().unwrap_or(1))
    };
    text.split('*').map(str::trim).map(parse_factor).product()
}

/// Returns the value at the start of `text`, in a form that is the same in code and in the manual.
fn normalize_value(text: &str) -> String {
    let text = text.trim_start_matches("Some(");
    let value = text
        .strip_prefix('"')
        .unwrap_or(text)
        .split(['"', '`', ';', ',', ')', '}'])
        .next()
        .unwrap_or_default();
    let value = value.rsplit("::").next().unwrap_or_default().trim().replace('_', "").to_lowercase();
    parse_quantity(&value).filter(|_| !value.is_empty()).map_or(value, |quantity| quantity.to_string())
}

/// Returns true if `code` gives the setting another value than `default`. A computed value counts as another one.
fn varies(code: &str, key: &str, default: &str) -> bool {
    let lines = code.lines().filter(|line| !line.trim_start().starts_with(['/', '#']));
    lines
        .flat_map(|line| line.split(key).skip(1))
        .filter_map(|rest| [" = ", "=", "\", ", "\": "].into_iter().find_map(|next| rest.strip_prefix(next)))
        .any(|value| normalize_value(value) != normalize_value(default))
}

/// Returns the key and the default in a row of the settings reference.
fn parse_setting(row: &str) -> Option<(&str, &str)> {
    let mut cells = row.strip_prefix("| `")?.split(" | ").map(|cell| cell.trim_matches('`'));
    Some((cells.next()?, cells.nth(1)?.trim_start_matches("(empty)")))
}

#[test]
fn setting_the_default_is_no_variation() {
    for (code, default, other) in [
        ("config.key = 64 * MIB;", "64MiB", "1GiB"),
        ("config.key = Some(1_000);", "1s", "none"),
        ("config.key = StorageMode::Disk;", "disk", "memory"),
        (r#"[("key", "true")]"#, "true", "false"),
        (r#"{"key": ""}"#, "", "1"),
        ("--set key=60s", "1m", "1h"),
    ] {
        assert!(!varies(code, "key", default) && varies(code, "key", other), "{code}");
    }
}

#[test]
fn every_storage_and_replication_setting_is_varied_by_a_test() {
    let is_test = |path: &String| {
        (path.starts_with("cluster-test/") || path.starts_with("broker/tests/"))
            && !path.contains("/perf/")
            && !path.contains("/tidy/")
    };
    let tests: Vec<_> = [".rs", ".py", ".sh"]
        .into_iter()
        .flat_map(workspace_files)
        .filter(is_test)
        .map(|path| read_file(&path))
        .collect();
    // Another test keeps this page equal to the broker's settings.
    let reference = read_file("docs/config.md");
    let mut settings: Vec<_> = reference.lines().filter_map(parse_setting).collect();
    settings.retain(|(key, _)| {
        PREFIXES.iter().any(|prefix| key.starts_with(prefix)) && !EXCEPTIONS.contains(key)
    });
    assert!(settings.contains(&("storage.fsync", "true")), "the format of the page has changed");
    settings
        .retain(|(key, default)| !tests.iter().any(|code| code.contains(key) && varies(code, key, default)));
    assert!(
        settings.is_empty(),
        "no test changes {settings:?}; vary them in the simulator or in a cluster test"
    );
}
