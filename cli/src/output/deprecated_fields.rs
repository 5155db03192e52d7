//! Adds the standard name next to each deprecated JSON field. Commands build their rows with the deprecated
//! names, most of which come from the gRPC schema or from stored data.

use serde_json::Value;

/// The location of the key that holds a command's list.
pub(super) const LIST_KEY: &str = "";

/// The deprecated name, the standard name, and the locations of the field. A location is the list key of an
/// output schema, followed by the path to a nested object. Other objects can hold user data and stay unchanged.
const DEPRECATED_FIELDS: &[(&str, &str, &[&str])] = &[
    ("right", "permission", &["rules", "decisions.rule"]),
    ("door", "protocol", &["entries"]),
    ("times", "count", &["entries"]),
    ("verdict", "health", &["clusters"]),
    ("gone", "lost_brokers", &["recoveries"]),
    ("living", "live_brokers", &["recoveries"]),
    ("gains", "new_features", &["upgrades"]),
    ("back_to", "oldest_rollback_version", &["upgrades"]),
    ("what", "description", &["jobs", "traces.steps"]),
    ("left", "remaining", &["jobs"]),
    ("left_bytes", "remaining_bytes", &["jobs"]),
    ("takes_ms", "estimated_duration_ms", &["plans"]),
    ("left_ms", "remaining_ms", &["topics"]),
    ("unread", "unavailable", &["verdicts"]),
    ("verdict", "result", &["verdicts"]),
    ("place", "location", &["verdicts.evidence", "verdicts.without_ack.partitions"]),
    ("away", "disconnected", &["groups.members"]),
    ("backoff_first_ms", "backoff_initial_ms", &["groups.settings", "subscriptions.settings"]),
    ("backoff_most_ms", "backoff_max_ms", &["groups.settings", "subscriptions.settings"]),
    ("silent_since_ms", "unreachable_since_ms", &["groups.endpoint", "subscriptions.endpoint"]),
    ("answer", "response_body", &["attempts", "groups.endpoint.attempts", "subscriptions.endpoint.attempts"]),
    ("letters", "dead_letters", &["topics", "settled", LIST_KEY]),
    ("moment_ms", "restore_point_ms", &["topics", "moments"]),
    ("moments", "restore_points", &["backups", LIST_KEY]),
    ("began_ms", "started_ms", &["transactions"]),
    ("damage", "corruption", &["files"]),
    ("floor_file", "oldest_required_file", &["files"]),
];

/// Returns the standard name of `field` if the field is deprecated at `location`.
pub(super) fn standard_name(location: &str, field: &str) -> Option<&'static str> {
    let row =
        DEPRECATED_FIELDS.iter().find(|(old, _, locations)| *old == field && locations.contains(&location));
    row.map(|(_, standard, _)| *standard)
}

/// Adds the standard names to an item of the output schema that has `list_key`.
pub(crate) fn add_standard_names(list_key: &str, item: &mut Value) {
    for (old, standard, locations) in DEPRECATED_FIELDS {
        for (_, path) in
            locations.iter().map(|location| split_path(location)).filter(|(key, _)| *key == list_key)
        {
            copy_field(item, path, old, standard);
        }
    }
}

fn split_path(path: &str) -> (&str, &str) {
    path.split_once('.').unwrap_or((path, ""))
}

fn copy_field(node: &mut Value, path: &str, from: &str, to: &str) {
    let (child, rest) = split_path(path);
    if let Value::Array(items) = node {
        items.iter_mut().for_each(|item| copy_field(item, path, from, to));
    } else if path.is_empty() {
        if let Some(value) = node.get(from).cloned() {
            node[to] = value;
        }
    } else if let Some(child) = node.get_mut(child) {
        copy_field(child, rest, from, to);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn standard_names_are_added_only_at_their_locations() {
        let mut item = json!({
            "answer": 1, "settings": null, "labels": {"answer": "x"}, "endpoint": {"attempts": [{"answer": "ok"}, {}]},
        });
        let mut expected = item.clone();
        add_standard_names("records", &mut item);
        assert_eq!(item, expected);
        add_standard_names("subscriptions", &mut item);
        expected["endpoint"]["attempts"][0]["response_body"] = json!("ok");
        assert_eq!(item, expected);
    }

    #[test]
    fn manual_lists_exactly_the_deprecated_fields() {
        let page = std::fs::read_to_string("../docs/deprecated-names.md").unwrap();
        let rows = page.lines().filter(|line| line.contains(" CLI |"));
        let listed: Vec<Vec<&str>> =
            rows.map(|row| row.split('`').skip(1).step_by(2).take(2).collect()).collect();
        let deprecated: Vec<_> =
            DEPRECATED_FIELDS.iter().map(|(old, standard, _)| [*old, *standard]).collect();
        assert_eq!(listed, deprecated);
    }
}
