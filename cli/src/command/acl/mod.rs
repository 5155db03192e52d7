//! The `acl` command: adds, lists, removes and checks ACLs.

pub(crate) mod args;

use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::{AclCommand, AclOperationArg, AclResourceType, AclSelectorArgs};
use super::format_helpers::non_empty;
use super::revocation_warning::{
    acl_ref, warn_about_remaining_grants, with_owner_warning, with_revocation_warning,
};
use crate::context::CommandContext;
use crate::error_hints;
use crate::exit_codes::{CommandFailure, DENIED};
use crate::output::{CommandOutput, Row, kind};
use crate::value_syntax::value_name;

kind! {
    RULES = "rules" [
        id "ID", principal "PRINCIPAL",
        "RULE" = format!("{} {}", if rule.deny { "deny" } else { "allow" }, rule.right), resource "RESOURCE",
        "NAME" = resource_pattern(rule), "HOST" = non_empty(&rule.host).unwrap_or("*").to_owned()
    ] row(rule: &pb::Rule)
    id: "string or null", "ACL ID, as accepted by acl remove" = non_empty(&rule.id);
    principal: "string", "a user name, role:NAME, or * for all users" = rule.who;
    allow: "boolean", "true for an allow ACL, false for a deny ACL" = !rule.deny;
    right: "string", "permission: all, read, write, create, delete, alter, describe, or a Kafka operation name such as \
         describe-configs" = rule.right;
    resource: "string", "cluster, topic, group, subscription, transactional-id or subject" = rule.resource;
    name: "string", "resource name, or * for all" = rule.name;
    prefix: "boolean", "true if name is matched as a prefix" = rule.prefix;
    host: "string or null", "client address or network that the ACL applies to; null for any" = non_empty(&rule.host);
}

kind! {
    DECISION = "decisions" [allowed "ALLOWED", "REASON"]
    allowed: "boolean", "true if the user has the permission";
    rule: "object or null", "the ACL that allows or denies the request, in the format of acl list; null if no ACL matches";
    unknown_user: "boolean", "true if the user does not exist in the cluster";
}

pub(crate) async fn run(context: &CommandContext, command: AclCommand) -> Result<(), CommandFailure> {
    let kind = if matches!(command, AclCommand::Check { .. }) { &DECISION } else { &RULES };
    context.out.exit_if_field_help(kind)?;
    match command {
        AclCommand::Add(rules) => {
            let rules = rules.to_acls()?;
            let changed = change_acls(context, rules, false).await?.iter().map(row).collect();
            context.out.show(CommandOutput::list(&RULES, changed).note_if_empty("these ACLs already exist"))
        }
        AclCommand::Remove { ids, rules } => remove(context, &ids, &rules).await,
        AclCommand::List { principal } => {
            let mut rules = list_acls(context).await?;
            rules.retain(|rule| principal.as_ref().is_none_or(|principal| rule.who == *principal));
            let empty_message =
                "no ACLs; next: altair-cli acl add --principal alice --allow read --topic orders";
            context.out.show(
                CommandOutput::list(&RULES, rules.iter().map(row).collect()).note_if_empty(empty_message),
            )
        }
        AclCommand::Check { user, permission, name, resource } => {
            let request = pb::CheckRightRequest {
                user,
                right: value_name(permission),
                resource: value_name(resource),
                name,
            };
            let security = context.client()?.security();
            let response = security
                .check_permission(context.log_request("Security/CheckRight", request.clone()))
                .await?;
            let reason = response.rule.as_ref().map_or_else(|| "no matching ACL".to_owned(), describe_acl);
            let json = json!({
                "allowed": response.allowed, "rule": response.rule.as_ref().map(|rule| row(rule).json), "unknown_user": response.unknown_user,
            });
            let row = Row::from_json_with_cells(&DECISION, json, [("REASON", reason)]);
            let notes = check_notes(&request, &response).into_iter();
            context.out.show(notes.fold(CommandOutput::single(&DECISION, row), CommandOutput::note))?;
            if response.allowed { Ok(()) } else { Err(CommandFailure::Reported(DENIED)) }
        }
    }
}

/// Returns notes for `acl check`: a warning if the user is unknown, and the command that would change a
/// denial.
fn check_notes(request: &pb::CheckRightRequest, response: &pb::CheckRightResponse) -> Vec<String> {
    let mut notes = Vec::new();
    let user = error_hints::shell_quote(&request.user).unwrap_or_default();
    if response.unknown_user {
        notes.push(format!(
            "no user {:?} exists: unless the name comes from a client certificate or an OIDC token, create \
             the user with altair-cli user create {user}",
            request.user
        ));
    }
    if response.allowed {
        return notes;
    }
    notes.extend(match &response.rule {
        Some(rule) => error_hints::shell_quote(&rule.who).map(|principal| {
            format!("denied by an ACL; to see its ID: altair-cli acl list --principal {principal}")
        }),
        None => error_hints::grant_command(&request.user, &request.right, &request.resource, &request.name)
            .map(|command| format!("to allow it: {command}")),
    });
    notes
}

async fn list_acls(context: &CommandContext) -> Result<Vec<pb::Rule>, CommandFailure> {
    let request = context.log_request("Security/ListRules", pb::ListRulesRequest {});
    Ok(context.client()?.security().list_rules(request).await?.rules)
}

async fn change_acls(
    context: &CommandContext,
    rules: Vec<pb::Rule>,
    remove: bool,
) -> Result<Vec<pb::Rule>, CommandFailure> {
    let request = context.log_request("Security/ChangeRules", pb::ChangeRulesRequest { rules, remove });
    Ok(with_revocation_warning(context, context.client()?.security().change_rules(request)).await?.rules)
}

async fn remove(
    context: &CommandContext,
    ids: &[String],
    flags: &AclSelectorArgs,
) -> Result<(), CommandFailure> {
    let mut rules = if ids.is_empty() { flags.to_acls()? } else { Vec::new() };
    if !ids.is_empty() {
        let known = list_acls(context).await?;
        for id in ids {
            let found = known.iter().find(|rule| rule.id == *id).cloned();
            let error = ApiError::new(ErrorCode::UnknownUser, format!("ACL {id:?} does not exist"));
            if found.is_none() && !context.skips(&error) {
                return Err(error.hint("to list ACL IDs: altair-cli acl list").into());
            }
            rules.extend(found);
        }
    }
    if rules.is_empty() {
        return context.show_empty(&RULES);
    }
    let (resources, change) =
        (rules.iter().cloned().map(acl_ref).collect(), Box::pin(change_acls(context, rules.clone(), true)));
    let removed = with_owner_warning(context, resources, change).await?.iter().map(row).collect();
    warn_about_remaining_grants(context, rules).await;
    context.out.show(CommandOutput::list(&RULES, removed).note_if_empty("no matching ACLs"))
}

impl AclSelectorArgs {
    /// Expands the flags into one ACL for each combination of principal, permission and resource.
    fn to_acls(&self) -> Result<Vec<pb::Rule>, CommandFailure> {
        let usage = |message: &str, hint: &str| Err(CommandFailure::usage(message, hint));
        if self.principals.is_empty() {
            return usage("no principal specified", "for example --principal alice");
        }
        let with_kind = |kind: AclResourceType, names: &[String]| {
            names.iter().map(move |name| (kind, name.clone())).collect()
        };
        let resources: Vec<Vec<(AclResourceType, String)>> = vec![
            with_kind(AclResourceType::Topic, &self.topics),
            with_kind(AclResourceType::Group, &self.groups),
            with_kind(AclResourceType::Subscription, &self.subscriptions),
            with_kind(AclResourceType::TransactionalId, &self.transactional_ids),
            with_kind(AclResourceType::Subject, &self.subjects),
            if self.cluster { vec![(AclResourceType::Cluster, "*".to_owned())] } else { Vec::new() },
        ];
        let resources = resources.concat();
        if resources.is_empty() {
            return usage("no resource specified", "for example --topic orders, or --cluster");
        }
        let permissions: Vec<(AclOperationArg, bool)> = self
            .allow
            .iter()
            .map(|right| (*right, false))
            .chain(self.deny.iter().map(|right| (*right, true)))
            .collect();
        if permissions.is_empty() {
            return usage("no permission specified", "for example --allow read,write");
        }
        let mut rules = Vec::new();
        for principal in self.principals.iter().flat_map(|list| split_principals(list)) {
            for (right, deny) in &permissions {
                for (resource, name) in &resources {
                    rules.push(pb::Rule {
                        who: principal.clone(),
                        resource: value_name(*resource),
                        name: name.clone(),
                        prefix: self.prefix && name != "*",
                        right: value_name(*right),
                        deny: *deny,
                        host: self.host.clone().unwrap_or_default(),
                        ..pb::Rule::default()
                    });
                }
            }
        }
        Ok(rules)
    }
}

/// Formats an ACL as a sentence.
fn describe_acl(rule: &pb::Rule) -> String {
    let verb = if rule.deny { "denied" } else { "allowed" };
    let host = non_empty(&rule.host).map(|host| format!(" from {host}")).unwrap_or_default();
    format!("{} is {verb} to {} {} {}{host}", rule.who, rule.right, rule.resource, resource_pattern(rule))
}

fn resource_pattern(rule: &pb::Rule) -> String {
    format!("{}{}", rule.name, if rule.prefix { "…" } else { "" })
}

/// Splits a list of principals at the commas that no backslash precedes. A distinguished name, such as
/// `CN=carol,O=shop`, extends to the end of the list and keeps its backslashes.
pub(super) fn split_principals(mut list: &str) -> Vec<String> {
    let mut principals = Vec::new();
    loop {
        let mut splits = list.match_indices(',').filter_map(|(index, _)| list.split_at_checked(index));
        let (first, rest) = splits.find(|(first, _)| !first.ends_with('\\')).unwrap_or((list, ""));
        // A name in base64 can end with padding.
        if first.trim_end_matches('=').contains('=') {
            principals.push(list.to_owned());
            return principals;
        }
        principals.push(first.replace("\\,", ","));
        let Some(rest) = rest.strip_prefix(',') else { return principals };
        list = rest.trim_start();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_notes_report_unknown_user_and_suggest_grant_command() {
        let request = pb::CheckRightRequest {
            user: "bob".into(),
            right: "read".into(),
            resource: "topic".into(),
            name: "orders".into(),
        };
        let mut response = pb::CheckRightResponse { unknown_user: true, ..Default::default() };
        let notes = check_notes(&request, &response);
        assert!(
            notes[0].contains("no user \"bob\"") && notes[0].ends_with("altair-cli user create bob"),
            "{notes:?}"
        );
        assert_eq!(notes[1], "to allow it: altair-cli acl add --principal bob --allow read --topic orders");
        (response.unknown_user, response.rule) =
            (false, Some(pb::Rule { deny: true, who: "role:ops".into(), ..Default::default() }));
        assert!(check_notes(&request, &response)[0].ends_with("altair-cli acl list --principal 'role:ops'"));
        response.allowed = true;
        assert!(check_notes(&request, &response).is_empty());
    }

    #[test]
    fn flags_expand_to_one_acl_per_combination_and_reject_missing_parts() {
        let mut flags = AclSelectorArgs {
            principals: vec!["alice".into(), "role:ops".into()],
            allow: vec![AclOperationArg::Read, AclOperationArg::Write],
            topics: vec!["shop.".into(), "*".into()],
            prefix: true,
            ..AclSelectorArgs::default()
        };
        let rules = flags.to_acls().unwrap();
        assert_eq!(rules.len(), 8);
        assert_eq!(describe_acl(&rules[0]), "alice is allowed to read topic shop.…");
        assert!(!rules[1].prefix, "* is never a prefix");
        flags.topics.clear();
        assert!(flags.to_acls().is_err());
        flags.cluster = true;
        assert_eq!(flags.to_acls().unwrap()[0].name, "*");
        flags.allow.clear();
        assert!(flags.to_acls().is_err());
    }
}
