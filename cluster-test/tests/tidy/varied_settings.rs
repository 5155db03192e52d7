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

/// Returns true if `code` assigns the setting, or passes it to a broker together with a value.
fn sets(code: &str, key: &str) -> bool {
    let mut lines = code.lines().filter(|line| !line.trim_start().starts_with(['/', '#']));
    lines.any(|line| {
        line.split(key)
            .skip(1)
            .any(|rest| [" = ", "=", "\", ", "\": ", ") = "].iter().any(|next| rest.starts_with(next)))
    })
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
    let keys = reference.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let mut keys: Vec<_> = keys.filter(|key| PREFIXES.iter().any(|prefix| key.starts_with(prefix))).collect();
    assert!(keys.contains(&"storage.fsync"), "the format of the page has changed");
    keys.retain(|key| !EXCEPTIONS.contains(key) && !tests.iter().any(|code| sets(code, key)));
    assert!(keys.is_empty(), "no test sets {keys:?}; vary them in the simulator or in a cluster test");
}
