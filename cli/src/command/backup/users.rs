//! Output for the users, API tokens, ACLs and quotas in a backup.

use wire::pb;

use crate::output::{CommandOutput, kind};
use crate::stderr_messages;
use crate::value_syntax::pluralize;

kind! {
    pub(super) ENTRIES = "entries" [name "NAME", status "STATUS"] row(path: &str, status: &str, reason: Option<&String>)
    name: "string", "user/NAME, key/ID for an API token, rule/ID for an ACL, or quota/TYPE/NAME" = path;
    status: "string", "restored, would be restored, or skipped" = status;
    reason: "string or null", "why the entry was skipped" = reason;
}

/// Counts the entries of each kind.
pub(super) fn summarize<'a>(paths: impl Iterator<Item = &'a String> + Clone) -> String {
    let kinds = [("user/", "user"), ("key/", "API token"), ("rule/", "ACL"), ("quota/", "quota")];
    let count = |prefix: &str| paths.clone().filter(|path| path.starts_with(prefix)).count() as u64;
    kinds.map(|(prefix, noun)| pluralize(count(prefix), noun)).join(", ")
}

/// Warns about each skipped entry, and returns a note about the others.
pub(super) fn report(result: &pb::ImportUsersResponse, dry_run: bool) -> String {
    let skipped =
        result.skipped.iter().rev().map(|(path, reason)| format!("{path} is not restored: {reason}"));
    stderr_messages::warn(&skipped.collect::<Vec<_>>());
    format!("{} {}", if dry_run { "would restore" } else { "restored" }, summarize(result.imported.iter()))
}

/// Lists the restored and the skipped entries.
pub(super) fn list(result: &pb::ImportUsersResponse, dry_run: bool) -> CommandOutput {
    let status = if dry_run { "would be restored" } else { "restored" };
    let restored = result.imported.iter().map(|path| row(path, status, None));
    let skipped = result.skipped.iter().map(|(path, reason)| row(path, "skipped", Some(reason)));
    CommandOutput::list(&ENTRIES, restored.chain(skipped).collect()).note(report(result, dry_run))
}
