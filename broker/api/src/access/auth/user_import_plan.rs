//! [`UserImportPlan`], which decides how the users, API keys, ACLs and quotas of another cluster are merged into
//! this one. It performs no I/O.
//!
//! A mirror marks each entry that it copies: `mirrored/PATH` holds the source's cluster id. It replaces and
//! deletes only marked entries, and the API keys and allow ACLs of a deleted user.
//! The marks outlive the mirror and the entries, so that a failback can tell the
//! original cluster which of its entries were changed or deleted in the meantime.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engine::chunked_map::ChunkedMap;
use engine::metadata::command::{SecurityEntryPrecondition, SecurityEntryWrite};
use engine::metadata::feature_level;
use engine::metadata::secret_text::SecretText;
use engine::security::{
    AclOperation, HostPattern, QuotaKind, ResourceKind, SecurityEntry, USER_CLIENT_SEPARATOR, WILDCARD,
    acl_path, quota_path, subject_principals, user_path,
};

use crate::access::auth::acl_validation::validate_principal_name;
use crate::access::auth::built_in_acls::is_built_in_acl;
use crate::access::quotas::validate_quota;

/// The prefix of the path of a mirror's mark.
pub(crate) const MARK_PREFIX: &str = "mirrored/";
/// Bounds the CPU time of a login.
const MAX_SCRAM_ITERATIONS: u32 = 1_000_000;

type LocalEntries = ChunkedMap<String, SecretText>;
/// Exported entries by path.
pub(crate) type ExportedEntries = BTreeMap<String, SecretText>;

/// The administrators that an import must not lock out.
#[derive(Default)]
pub(crate) struct ProtectedAdmins {
    /// Their user names, and their roles with the `role:` prefix.
    pub(crate) principals: BTreeSet<String>,
    /// Their address, or `None` for any address.
    pub(crate) host: Option<IpAddr>,
}

impl ProtectedAdmins {
    fn are_locked_out_by(&self, entry: &SecurityEntry) -> bool {
        let SecurityEntry::Rule(rule) = entry else { return false };
        !rule.allow
            && rule.kind == ResourceKind::Cluster
            && matches!(rule.permission, AclOperation::All | AclOperation::Alter)
            && (rule.principal == WILDCARD
                || subject_principals(&rule.principal)
                    .iter()
                    .any(|principal| self.principals.contains(principal)))
            && (self.host.is_none()
                || HostPattern::parse(&rule.host).unwrap_or(HostPattern::Any).matches(self.host))
    }
}

/// The writes of an import.
#[derive(Default)]
pub(crate) struct UserImportPlan {
    /// Groups of writes that must each be atomic, by phase and path.
    steps: BTreeMap<(ImportPhase, String), Vec<SecurityEntryWrite>>,
    /// The reason for each path that is not imported.
    pub(crate) skipped: BTreeMap<String, String>,
}

/// The order of the writes. An interrupted import never leaves a credential without its deny ACLs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ImportPhase {
    AddDenials,
    Revoke,
    AddAccess,
    AddKeys,
    RemoveDenials,
}

impl UserImportPlan {
    /// Plans a restore, which adds missing entries. With `overwrite`, it also replaces entries, except for the
    /// users of `admins`.
    pub(crate) fn for_restore(
        local: &LocalEntries,
        source: &ExportedEntries,
        admins: &ProtectedAdmins,
        overwrite: bool,
    ) -> Self {
        let mut plan = Self::default();
        for path in plan.select(local, source, admins, &|_| overwrite).into_keys() {
            let is_protected =
                path.strip_prefix("user/").is_some_and(|name| admins.principals.contains(name));
            if is_protected && differs(local, source, path) {
                plan.skipped.insert(path.to_owned(), "this user is running the restore".to_owned());
            } else {
                plan.set(local, path, source.get(path), None);
            }
        }
        plan.revoke_stale_keys(local);
        plan
    }

    /// Skips the entries that some broker of a cluster at this feature level would ignore.
    pub(crate) fn for_level(mut self, level: u32) -> Self {
        let is_too_new = |write: &SecurityEntryWrite| match write.text.as_ref().and_then(parse) {
            Some(SecurityEntry::Rule(rule)) => rule.permission == AclOperation::ClusterAction,
            Some(SecurityEntry::Quota(quota)) => {
                quota.kind == QuotaKind::UserClient || quota.request_time_us.is_some()
            }
            _ => false,
        };
        if level < feature_level::KAFKA_SECURITY_ENTRIES {
            self.steps.retain(|(_, path), writes| {
                let is_skipped = writes.iter().any(is_too_new);
                self.skipped.extend(
                    is_skipped.then(|| (path.clone(), "the cluster upgrade is not finalized".to_owned())),
                );
                !is_skipped
            });
        }
        self
    }

    /// Plans one pass of a mirror of `cluster`. The paths in `returned` are treated as marked.
    pub(crate) fn for_mirror(
        local: &LocalEntries,
        source: &ExportedEntries,
        admins: &ProtectedAdmins,
        cluster: &str,
        returned: BTreeSet<&str>,
    ) -> Self {
        let (mut plan, mark) = (Self::default(), SecretText(cluster.to_owned()));
        let marks = local.iter().filter(|(_, text)| **text == mark);
        let mut marked: BTreeSet<&str> =
            marks.filter_map(|(path, _)| path.strip_prefix(MARK_PREFIX)).collect();
        marked.extend(returned.into_iter().filter(|path| is_portable(path, local.get(*path))));
        for (path, user) in plan.select(local, source, admins, &|path| marked.contains(path)) {
            // An identical user can only be a copy, such as a restored one. An identical ACL or quota that does
            // not belong to such a user may have been created independently.
            let has_copied_user = user.is_some_and(|user| source.contains_key(&user_path(&user)));
            if marked.remove(path) || has_copied_user || !local.contains_key(path) {
                plan.set(
                    local,
                    path,
                    source.get(path),
                    write(local, &format!("{MARK_PREFIX}{path}"), Some(&mark)),
                );
            }
        }
        for path in marked.into_iter().filter(|path| !source.contains_key(*path)) {
            plan.set(local, path, None, write(local, &format!("{MARK_PREFIX}{path}"), None));
        }
        plan.revoke_stale_keys(local);
        plan
    }

    /// The names of the users that the plan deletes.
    pub(crate) fn deleted_users(&self) -> BTreeSet<String> {
        let revoked = self.steps.keys().filter(|(phase, _)| *phase == ImportPhase::Revoke);
        revoked.filter_map(|(_, path)| path.strip_prefix("user/")).map(str::to_owned).collect()
    }

    /// The groups of writes, in the order in which they must be committed.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Vec<SecurityEntryWrite>> {
        self.steps.values()
    }

    /// Returns the paths that can be imported, each with the user that it belongs to. Records the others as
    /// skipped.
    fn select<'s>(
        &mut self,
        local: &LocalEntries,
        source: &'s ExportedEntries,
        admins: &ProtectedAdmins,
        may_replace: &dyn Fn(&str) -> bool,
    ) -> BTreeMap<&'s str, Option<String>> {
        let is_kept = |path: &str| differs(local, source, path) && !may_replace(path);
        let mut selected = BTreeMap::new();
        for (path, text) in source {
            let Some(entry) = parse(text).filter(|entry| is_valid(path, entry, source)) else {
                self.skipped.insert(path.clone(), "the entry is invalid, or needs a newer broker".to_owned());
                continue;
            };
            let user = owning_user(path, &entry);
            let reason = if is_kept(path) {
                "this cluster has a different one".to_owned()
            } else if let Some(user) = user.filter(|user| is_kept(&user_path(user))) {
                format!("this cluster has its own user {user:?}")
            } else if admins.are_locked_out_by(&entry) {
                "the ACL would deny an administrator the alter permission on the cluster".to_owned()
            } else {
                selected.insert(path.as_str(), user.map(str::to_owned));
                continue;
            };
            if local.get(path) != Some(text) {
                self.skipped.insert(path.clone(), reason);
            }
        }
        selected
    }

    /// Writes or deletes an entry together with its mark.
    pub(crate) fn set(
        &mut self,
        local: &LocalEntries,
        path: &str,
        text: Option<&SecretText>,
        mark: Option<SecurityEntryWrite>,
    ) {
        let writes: Vec<_> = write(local, path, text).into_iter().chain(mark).collect();
        if writes.is_empty() {
            return;
        }
        let phase = match (text.or(local.get(path)).and_then(parse), text) {
            (Some(SecurityEntry::Rule(rule)), Some(_)) if !rule.allow => ImportPhase::AddDenials,
            (Some(SecurityEntry::Rule(rule)), None) if !rule.allow => ImportPhase::RemoveDenials,
            (_, None) => ImportPhase::Revoke,
            (Some(SecurityEntry::Key(_)), _) => ImportPhase::AddKeys,
            _ => ImportPhase::AddAccess,
        };
        self.steps.entry((phase, path.to_owned())).or_insert(writes);
    }

    /// Deletes the API keys of deleted users, and the bootstrap key of a replaced user. Both could otherwise
    /// become valid again.
    fn revoke_stale_keys(&mut self, local: &LocalEntries) {
        for (path, text) in local.iter().filter(|(path, _)| path.starts_with("key/")) {
            let Some(SecurityEntry::Key(key)) = parse(text) else { continue };
            let has_step = |phase| self.steps.contains_key(&(phase, user_path(&key.user)));
            if has_step(ImportPhase::Revoke) || key.is_bootstrap && has_step(ImportPhase::AddAccess) {
                self.set(local, path, None, None);
            }
        }
    }
}

/// True if the entry is meaningful in another cluster. Sessions, the bootstrap key and built-in ACLs are not.
pub(crate) fn is_portable(path: &str, text: Option<&SecretText>) -> bool {
    matches!(path.split_once('/'), Some(("user" | "key" | "rule" | "quota", _)))
        && match text.and_then(parse) {
            Some(SecurityEntry::Key(key)) => !key.is_bootstrap,
            Some(SecurityEntry::Rule(rule)) => !is_built_in_acl(&rule),
            _ => true,
        }
}

/// The compare-and-swap that gives `path` the value `text`, unless it already has that value.
pub(crate) fn write(
    local: &LocalEntries,
    path: &str,
    text: Option<&SecretText>,
) -> Option<SecurityEntryWrite> {
    let current = local.get(path);
    (current != text).then(|| SecurityEntryWrite {
        key: path.to_owned(),
        text: text.cloned(),
        expected: current
            .cloned()
            .map_or(SecurityEntryPrecondition::Absent, SecurityEntryPrecondition::Equals),
    })
}

pub(crate) fn parse(text: &SecretText) -> Option<SecurityEntry> {
    serde_json::from_str(&text.0).ok()
}

/// True if this cluster has the entry, and the source has another value or none.
fn differs(local: &LocalEntries, source: &ExportedEntries, path: &str) -> bool {
    local.get(path).is_some_and(|text| source.get(path) != Some(text))
}

fn is_valid(path: &str, entry: &SecurityEntry, source: &ExportedEntries) -> bool {
    match entry {
        SecurityEntry::User(user) => {
            path.strip_prefix("user/").is_some_and(|name| validate_principal_name(name).is_ok())
                && user
                    .verifiers
                    .iter()
                    .all(|verifier| (1..=MAX_SCRAM_ITERATIONS).contains(&verifier.iterations))
        }
        SecurityEntry::Key(key) => {
            path.starts_with("key/") && !key.is_bootstrap && source.contains_key(&user_path(&key.user))
        }
        SecurityEntry::Rule(rule) => path == acl_path(rule) && !is_built_in_acl(rule),
        SecurityEntry::Quota(quota) => {
            path == quota_path(quota.kind, &quota.name) && validate_quota(quota).is_ok()
        }
        _ => false,
    }
}

/// The principal that the entry applies to.
fn owning_user<'a>(path: &'a str, entry: &'a SecurityEntry) -> Option<&'a str> {
    match entry {
        SecurityEntry::Key(key) => Some(&key.user),
        SecurityEntry::Rule(rule) => Some(&rule.principal),
        SecurityEntry::Quota(quota) if quota.kind == QuotaKind::User => Some(&quota.name),
        SecurityEntry::Quota(quota) if quota.kind == QuotaKind::UserClient => {
            quota.name.split(USER_CLIENT_SEPARATOR).next()
        }
        _ => path.strip_prefix("user/"),
    }
}
