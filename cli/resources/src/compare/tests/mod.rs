//! Properties of the comparison, and the changes that it rejects or marks as destructive.

mod model_cluster;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use self::model_cluster::ModelCluster;
use super::undeclared::index;
use crate::export::to_document;
use crate::plan::UndeclaredPolicy::{Delete, Keep, Release};

const TOPIC_FIELDS: &[&str] = &[
    "",
    "partitions: 2",
    "partitions: 3, replication_factor: 3",
    "replication_factor: 1, labels: {a: b}",
    "config: {retention_ms: 9}, labels: {a: c, d: ''}",
    "config: {retention_ms: 1, description: ''}, protected: false",
    "protected: true",
];
/// The list, the identifying fields, and the variants of the other fields.
const ENTRIES: &[(&str, &str, &[&str])] = &[
    ("topics", "name: a", TOPIC_FIELDS),
    ("topics", "name: b", TOPIC_FIELDS),
    (
        "queues",
        "name: q, topics: [a]",
        &["", "ttl_ms: 5", "discard: true", "dead_letter_topic: b", "rate: 2", "rate: 9/min"],
    ),
    (
        "subscriptions",
        "name: s, topics: [a]",
        &["to: b", "url: u, rate: 3", "url: v, headers: {h: x}", "url: u, rate: 3/h, log_topic: b"],
    ),
    (
        "schemas",
        "subject: v",
        &[r#"text: '"int"'"#, r#"text: '"long"'"#, r#"text: '"null"', compatibility: none"#],
    ),
    ("users", "name: u", &["", "roles: [x]", "roles: [y, x]"]),
    ("acls", "principal: u, topic: a", &["allow: [read]", "allow: [read, write], deny: [alter]"]),
    (
        "acls",
        "principal: '*', allow: [all]",
        &["cluster: true, host: h", "transactional_id: t, prefix: true"],
    ),
    ("quotas", "client: a/b", &["requests: 1", "fetch_bytes: 5, connections: 2"]),
];

fn any_file() -> impl Strategy<Value = String> {
    let entries = ENTRIES.iter().map(|&(list, id, variants)| {
        prop::option::of(
            select(variants).prop_map(move |fields| format!("\n---\n{list}: [{{{id}, {fields}}}]")),
        )
    });
    entries.collect::<Vec<_>>().prop_map(|entries| entries.into_iter().flatten().collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn interrupted_apply_converges_and_deletes_only_what_its_owner_applied(
        runs in prop::collection::vec(
            (any_file(), select(vec!["o", "o", "o", "p", ""]), select(vec![Keep, Delete, Release]), 0..8_usize),
            1..8,
        ),
    ) {
        let mut cluster = ModelCluster::default();
        for (file, owner, policy, limit) in runs {
            let file = if owner.is_empty() { format!("{{}}{file}") } else { format!("owner: {owner}{file}") };
            let (before, Ok(plan)) = (cluster.0.clone(), cluster.plan(&file, policy)) else { continue };
            cluster.execute(owner, &plan, limit);
            let rest = cluster.plan(&file, policy).unwrap();
            cluster.execute(owner, &rest, usize::MAX);
            let last = cluster.plan(&file, policy).unwrap();
            prop_assert!(last.changes.is_empty() && last.operations.is_empty(), "{:?}", last.changes);
            let after = index(&cluster.0.resources);
            for id in index(&before.resources).keys().filter(|id| !after.contains_key(*id)) {
                prop_assert!(policy == Delete && before.owners[id] == owner);
                prop_assert!(plan.changes.iter().any(|change| change.id == *id));
            }
        }
        let export = to_document(&cluster.0, &mut Vec::new());
        let mut copy = ModelCluster::default();
        let plan = copy.plan(&export.to_string(), Keep).unwrap();
        copy.execute("", &plan, usize::MAX);
        prop_assert_eq!(&to_document(&copy.0, &mut Vec::new()), &export);
        prop_assert!(cluster.plan(&export.to_string(), Keep).unwrap().changes.is_empty());
    }
}

fn owned(lists: &str) -> String {
    format!("{{owner: o, {lists}}}")
}

fn cluster_with(lists: &str) -> ModelCluster {
    let mut cluster = ModelCluster::default();
    let plan = cluster.plan(&owned(lists), Keep).unwrap();
    cluster.execute("o", &plan, usize::MAX);
    cluster
}

#[test]
fn changes_that_lose_records_are_destructive_and_their_reversals_are_not() {
    let topic = "topics: [{name: a, config: {?}}]";
    let queue = "topics: [{name: d}], queues: [{name: q, topics: [a], ?}]";
    for (template, safe, lossy) in [
        (topic, "", "retention_ms: 6"),
        (topic, "retention_ms: none", ""),
        (topic, "", "retention_bytes: 100"),
        (topic, "cleanup_policy: none", ""),
        (topic, "", "cleanup_policy: 'compact,delete'"),
        (topic, "cleanup_policy: compact", "cleanup_policy: compact, delete_retention_ms: 1"),
        ("topics: [{name: a, replication_factor: ?}]", "3", "1"),
        ("queues: [{name: q, topics: [?]}]", "'a.>'", "a.b"),
        (queue, "", "ttl_ms: 5"),
        (queue, "ttl_ms: 5, dead_letter_topic: d", "ttl_ms: 5"),
        (queue, "dead_letter_topic: d", "discard: true"),
        (queue, "discard: true", "discard: true, max_attempts: 3"),
        (queue, "", "filter: key = 7"),
        ("subscriptions: [{name: s, topics: [a], url: u, ?}]", "headers: {a: x}", ""),
        ("subscriptions: [{name: s, topics: [a], url: u, headers: {?}}]", "a: x, b: y", "a: x"),
    ] {
        for (before, after, expected) in [(safe, lossy, 1), (lossy, safe, 0)] {
            let mut cluster = cluster_with(&template.replace('?', before));
            let plan = cluster.plan(&owned(&template.replace('?', after)), Keep).unwrap();
            assert_eq!(
                (plan.changes.len(), plan.destructive_changes().count()),
                (1, expected),
                "{before} -> {after}"
            );
        }
    }
}

#[test]
fn impossible_and_dangerous_changes_are_rejected() {
    let own_acl = "acls: [{principal: me, allow: [alter], cluster: true}]";
    let int = r#"schemas: [{subject: a-value, text: '"int"'}]"#;
    let referring = r#"schemas: [{subject: r, text: '"int"', references: [{name: n, subject: a-value}]}]"#;
    let routes = "subscriptions: [{name: x, topics: [a], to: b}, {name: y, topics: [b], to: a}]";
    for (before, after, expected) in [
        ("topics: [{name: a, partitions: 2}]", "topics: [{name: a, partitions: 1}]", "only be added"),
        ("topics: [{name: a}]", "", "only an owner"),
        ("topics: [{name: a, protected: true}]", "topics: []", "protected"),
        ("topics: [{name: a}]", "queues: [{name: q, topics: [a]}]", "queue q uses it"),
        ("", "queues: [{name: q, topics: [a], dead_letter_topic: d}]", "not declared"),
        ("", "subscriptions: [{name: s, topics: [a], url: u, log_topic: l}]", "not declared"),
        ("topics: [{name: l}]", "subscriptions: [{name: s, topics: [a], url: u, log_topic: l}]", "s uses it"),
        ("", "subscriptions: [{name: s, topics: [a], url: u, log_topic: a}]", "endless cycle"),
        ("", routes, "endless cycle"),
        (
            "queues: [{name: q, topics: [a], mode: queue}]",
            "queues: [{name: q, topics: [a], mode: keyed-queue}]",
            "mode",
        ),
        ("", "subscriptions: [{name: s, topics: [a], url: u, headers: {a: b, c: null}}]", "together"),
        ("users: [{name: u}]", "acls: [{principal: u, allow: [read], topic: a}]", "also delete the ACL"),
        ("users: [{name: me}]", "users: []", "logged in"),
        (own_acl, "acls: []", "your own permission"),
        (int, r#"schemas: [{subject: a-value, version: 2, text: '"string"'}]"#, "incompatible"),
        (int, "topics: [{name: a, config: {value_schema_validation: id}}]", "validates records"),
        (int, referring, "references it"),
        ("", referring, "unresolved reference"),
        ("", "schemas: [{subject: r, text: x, references: [{name: n, subject: r}]}]", "cycle"),
    ] {
        let mut cluster = cluster_with(before);
        cluster.0.caller.name = "me".to_owned();
        let error = cluster.plan(&owned(after), Delete).err().expect(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn pruning_an_acl_needs_a_confirmation_only_if_it_denies() {
    for (effect, expected) in [("allow", 0), ("deny", 1)] {
        let mut cluster = cluster_with(&format!("acls: [{{principal: u, topic: a, {effect}: [read]}}]"));
        let plan = cluster.plan(&owned("acls: []"), Delete).unwrap();
        assert_eq!((plan.changes.len(), plan.destructive_changes().count()), (1, expected));
    }
}

#[test]
fn pruning_a_user_keeps_its_deny_acls() {
    let mut cluster =
        cluster_with("users: [{name: u}], acls: [{principal: u, topic: a, allow: [read], deny: [write]}]");
    for _ in 0..2 {
        let plan = cluster.plan(&owned("users: []"), Delete).unwrap();
        cluster.execute("o", &plan, usize::MAX);
        assert!(cluster.0.resources.users.is_empty());
        assert_eq!(Vec::from_iter(cluster.0.resources.acls.iter().map(|acl| acl.deny)), [true]);
    }
}

#[test]
fn topic_that_was_only_reserved_is_not_pruned() {
    let mut cluster = ModelCluster::default();
    let plan = cluster.plan(&owned("topics: [{name: a}]"), Keep).unwrap();
    cluster.execute("o", &plan, 0);
    assert!(cluster.plan("{owner: p, topics: [{name: a}]}", Keep).is_err());
    cluster.0.resources.topics.entry("a".to_owned()).or_default();
    assert!(cluster.plan(&owned("topics: []"), Delete).unwrap().changes.is_empty());
}

#[test]
fn automatically_added_partitions_are_no_difference() {
    let topic = |count: u32| {
        format!("topics: [{{name: a, partitions: {count}, config: {{auto_partitions_max: 8}}}}]")
    };
    assert!(cluster_with(&topic(4)).plan(&owned(&topic(2)), Keep).unwrap().changes.is_empty());
}

#[test]
fn renamed_queue_warns_that_records_are_delivered_again() {
    for (fields, expected) in
        [("[a.b]", true), ("['a.>']", true), ("[a.b], start: latest", false), ("[other]", false)]
    {
        let mut cluster = cluster_with("queues: [{name: old, topics: [a.b]}]");
        let plan =
            cluster.plan(&owned(&format!("queues: [{{name: new, topics: {fields}}}]")), Delete).unwrap();
        assert_eq!(plan.warnings.concat().contains("queue old has processed"), expected, "{fields}");
    }
}
