//! Checks that only one module knows the names of the labels that store topic settings.

use super::tree::rust_sources;

const OWNER: &str = "broker/engine-metadata/src/metadata/topic/label_settings.rs";

/// The other files that may name such a label on one line.
const EXCEPTIONS: [&str; 2] = [
    // The description of `max_compaction_lag_ms` tells users about its label.
    "broker/engine-metadata/src/metadata/topic/setting_table.rs",
    // Released brokers report `max_compaction_lag_ms` also as a label, which a resource file must not repeat.
    "cli/resources/src/cluster_state.rs",
];

#[test]
fn only_one_module_names_the_labels_of_settings() {
    let mut violations = Vec::new();
    for source in rust_sources() {
        let path = source.path.as_str();
        let is_test =
            path.starts_with("cluster-test/") || path.contains("/tests/") || path.ends_with("tests.rs");
        let code = source.code();
        let count =
            code.lines().filter(|line| line.contains("kafka/") || line.contains("LABEL_PREFIX")).count();
        if !is_test && path != OWNER && count != usize::from(EXCEPTIONS.contains(&path)) {
            violations.push(source.path);
        }
    }
    assert!(
        violations.is_empty(),
        "use the functions of {OWNER}, or remove a stale exception: {violations:#?}"
    );
}
