//! Tests of the merge rules for restores and mirrors.

use engine::security::AclRule;
use serde_json::{Value, json};

use super::*;

type Entry = (String, SecretText);

fn entry(path: &str, value: &Value) -> Entry {
    (path.to_owned(), SecretText(value.to_string()))
}

fn user(name: &str, stamp: u64) -> Entry {
    entry(&user_path(name), &json!({ "user": { "stamp": stamp, "verifiers": [], "created_ms": 0 } }))
}

fn key(id: &str, user: &str) -> Entry {
    entry(&format!("key/{id}"), &json!({ "key": { "user": user, "digest": id, "created_ms": 0 } }))
}

fn acl(principal: &str, allow: bool, host: &str) -> Entry {
    let rule = json!({ "who": principal, "kind": "cluster", "name": "*", "right": "alter", "allow": allow, "host": host });
    entry(&acl_path(&serde_json::from_value::<AclRule>(rule.clone()).unwrap()), &json!({ "rule": rule }))
}

/// Applies a plan, and returns the written paths in order.
fn apply(plan: &UserImportPlan, local: &mut LocalEntries) -> Vec<String> {
    for write in plan.steps().flatten() {
        match &write.text {
            Some(text) => local.insert(write.key.clone(), text.clone()),
            None => local.remove(&write.key),
        };
    }
    plan.steps().flatten().map(|write| write.key.clone()).collect()
}

fn mirror(local: &mut LocalEntries, source: &[Entry], returned: &[&str]) -> Vec<String> {
    let (source, returned) = (source.iter().cloned().collect(), returned.iter().copied().collect());
    let plan = UserImportPlan::for_mirror(local, &source, &ProtectedAdmins::default(), "eu", returned);
    apply(&plan, local)
}

#[test]
fn restore_writes_denials_first_and_skips_those_that_lock_out_the_caller() {
    let admins = ProtectedAdmins {
        principals: ["me".into(), "role:ops".into()].into(),
        host: "10.0.0.1".parse().ok(),
    };
    let harmless = acl("*", false, "10.9.0.0/16");
    let mut source = ExportedEntries::from([key("k", "app"), user("app", 1), harmless.clone()]);
    source.extend([acl("*", false, "*"), acl("me", false, "10.0.0.0/8"), acl("role:ops", false, "invalid")]);
    let mut local = LocalEntries::default();
    let plan = UserImportPlan::for_restore(&local, &source, &admins, true);
    assert_eq!(apply(&plan, &mut local), [harmless.0.as_str(), "user/app", "key/k"]);
    assert_eq!(plan.skipped.len(), 3);
}

#[test]
fn invalid_and_misplaced_entries_are_skipped() {
    let source = ExportedEntries::from([
        entry("seal", &json!({ "seal": "key" })),
        entry("user/new", &json!({ "passkey": 1 })),
        ("rule/admin".to_owned(), user("admin", 1).1),
        ("rule/other".to_owned(), acl("a", true, "*").1),
        user("role:admin", 1),
        key("orphan", "nobody"),
    ]);
    let plan =
        UserImportPlan::for_restore(&LocalEntries::default(), &source, &ProtectedAdmins::default(), true);
    assert_eq!((plan.steps().count(), plan.skipped.len()), (0, source.len()));
}

#[test]
fn mirror_removes_its_copies_and_nothing_else() {
    let own = LocalEntries::from_iter([user("own", 1), acl("role:ops", true, "*"), entry("seal", &json!(1))]);
    let mut local = own.clone();
    local.extend([user("restored", 1)]);
    let source = [
        user("own", 2),
        key("k", "own"),
        acl("own", true, "*"),
        acl("role:ops", true, "*"),
        user("restored", 1),
        user("app", 1),
    ];
    assert_eq!(mirror(&mut local, &source, &[]), ["user/app", "mirrored/user/app", "mirrored/user/restored"]);
    assert_eq!(local["mirrored/user/app"].0, "eu");
    assert!(mirror(&mut local, &source, &[]).is_empty());
    local.extend([user("app", 9), key("local", "app")]);
    assert_eq!(mirror(&mut local, &source, &[]), ["user/app"], "a local change should be reverted");
    mirror(&mut local, &[], &["seal"]);
    assert_eq!(local, own);
}

#[test]
fn quota_that_older_brokers_would_ignore_is_skipped() {
    let quota = r#"{"kind":"user_client","name":"anna/web","produced":1}"#;
    let entry = serde_json::to_string(&SecurityEntry::Quota(serde_json::from_str(quota).unwrap())).unwrap();
    let source = [(quota_path(QuotaKind::UserClient, "anna/web"), SecretText(entry))].into();
    let counts = [1, 0].map(|missing_levels| {
        let plan =
            UserImportPlan::for_restore(&LocalEntries::default(), &source, &ProtectedAdmins::default(), true)
                .for_level(feature_level::KAFKA_SECURITY_ENTRIES - missing_levels);
        (plan.steps().count(), plan.skipped.len())
    });
    assert_eq!(counts, [(0, 1), (1, 0)]);
}
