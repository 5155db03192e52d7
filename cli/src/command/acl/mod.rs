//! The `acl` command: adds, lists, removes and checks ACLs.

pub(crate) mod args;

use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::{Acl, Resource, Right, Rules};
use super::shown::text;
use crate::advice;
use crate::context::Context;
use crate::convert::word;
use crate::exit::{DENIED, Failure};
use crate::output::{Row, View, kind};

kind! {
    RULES = "rules" [
        id "ID", principal "PRINCIPAL",
        "RULE" = format!("{} {}", if rule.deny { "deny" } else { "allow" }, rule.right), resource "RESOURCE",
        "NAME" = name(rule), "HOST" = text(&rule.host).unwrap_or("*").to_owned()
    ] row(rule: &pb::Rule)
    id: "string or null", "ACL ID, as accepted by acl remove" = text(&rule.id);
    principal: "string", "a user name, role:NAME, or * for all users" = rule.who;
    allow: "boolean", "true for an allow ACL, false for a deny ACL" = !rule.deny;
    right: "string", "permission: all, read, write, create, delete, alter, describe, or a Kafka operation name such as \
         describe-configs" = rule.right;
    resource: "string", "cluster, topic, group, subscription or transactional-id" = rule.resource;
    name: "string", "resource name, or * for all" = rule.name;
    prefix: "boolean", "true if name is matched as a prefix" = rule.prefix;
    host: "string or null", "client address or network that the ACL applies to; null for any" = text(&rule.host);
}

kind! {
    DECISION = "decisions" [allowed "ALLOWED", "REASON"]
    allowed: "boolean", "true if the user has the permission";
    rule: "object or null", "the deciding ACL, as in acl list; null if no ACL matches";
    unknown_user: "boolean", "true if the user does not exist in the cluster";
}

pub(crate) async fn run(context: &Context, command: Acl) -> Result<(), Failure> {
    let kind = if matches!(command, Acl::Check { .. }) { &DECISION } else { &RULES };
    context.out.explained(kind)?;
    match command {
        Acl::Add(rules) => {
            let rules = rules.all()?;
            let changed = change(context, rules, false).await?.iter().map(row).collect();
            context.out.show(View::list(&RULES, changed).if_empty("these ACLs already exist"))
        }
        Acl::Remove { ids, rules } => remove(context, &ids, &rules).await,
        Acl::List { principal } => {
            let mut rules = list(context).await?;
            rules.retain(|rule| principal.as_ref().is_none_or(|principal| rule.who == *principal));
            let none = "no ACLs; next: altair-cli acl add --principal alice --allow read --topic orders";
            context.out.show(View::list(&RULES, rules.iter().map(row).collect()).if_empty(none))
        }
        Acl::Check { user, right, name, resource } => {
            let request = pb::CheckRightRequest { user, right: word(right), resource: word(resource), name };
            let security = context.client()?.security();
            let found = security.check_right(context.call("Security/CheckRight", request.clone())).await?;
            let because = found.rule.as_ref().map_or_else(|| "no matching ACL".to_owned(), told);
            let json = json!({
                "allowed": found.allowed, "rule": found.rule.as_ref().map(|rule| row(rule).json), "unknown_user": found.unknown_user,
            });
            let row = Row::with(&DECISION, json, [("REASON", because)]);
            let notes = notes(&request, &found).into_iter();
            context.out.show(notes.fold(View::one(&DECISION, row), View::note))?;
            if found.allowed { Ok(()) } else { Err(Failure::Told(DENIED)) }
        }
    }
}

/// Returns notes for `acl check`: a warning if the user is unknown, and the command that would change a
/// denial.
fn notes(asked: &pb::CheckRightRequest, found: &pb::CheckRightResponse) -> Vec<String> {
    let mut notes = Vec::new();
    let user = advice::word(&asked.user).unwrap_or_default();
    if found.unknown_user {
        notes.push(format!(
            "no user {:?} exists: unless the name comes from a client certificate or an OIDC token, \
                 create it with altair-cli user create {user}",
            asked.user
        ));
    }
    if found.allowed {
        return notes;
    }
    notes.extend(match &found.rule {
        Some(_) => Some(format!("denied by an ACL; to see its ID: altair-cli acl list --principal {user}")),
        None => advice::grant(&asked.user, &asked.right, (&asked.resource, &asked.name))
            .map(|command| format!("to allow it: {command}")),
    });
    notes
}

async fn list(context: &Context) -> Result<Vec<pb::Rule>, Failure> {
    let request = context.call("Security/ListRules", pb::ListRulesRequest {});
    Ok(context.client()?.security().list_rules(request).await?.rules)
}

async fn change(context: &Context, rules: Vec<pb::Rule>, remove: bool) -> Result<Vec<pb::Rule>, Failure> {
    let request = context.call("Security/ChangeRules", pb::ChangeRulesRequest { rules, remove });
    Ok(context.client()?.security().change_rules(request).await?.rules)
}

async fn remove(context: &Context, ids: &[String], flags: &Rules) -> Result<(), Failure> {
    let mut rules = if ids.is_empty() { flags.all()? } else { Vec::new() };
    if !ids.is_empty() {
        let known = list(context).await?;
        for id in ids {
            let found = known.iter().find(|rule| rule.id == *id).cloned();
            rules.push(found.ok_or_else(|| {
                let error = ApiError::new(ErrorCode::UnknownUser, format!("ACL {id:?} does not exist"));
                Failure::Api(error.hint("to list ACL IDs: altair-cli acl list"))
            })?);
        }
    }
    let removed = change(context, rules, true).await?.iter().map(row).collect();
    context.out.show(View::list(&RULES, removed).if_empty("no matching ACLs"))
}

impl Rules {
    /// Expands the flags into one ACL for each combination of principal, permission and resource.
    fn all(&self) -> Result<Vec<pb::Rule>, Failure> {
        let usage = |message: &str, hint: &str| Err(Failure::usage(message, hint));
        if self.principals.is_empty() {
            return usage("no principal specified", "for example --principal alice");
        }
        let of =
            |kind: Resource, names: &[String]| names.iter().map(move |name| (kind, name.clone())).collect();
        let things: Vec<Vec<(Resource, String)>> = vec![
            of(Resource::Topic, &self.topics),
            of(Resource::Group, &self.groups),
            of(Resource::Subscription, &self.subscriptions),
            of(Resource::TransactionalId, &self.transactional_ids),
            if self.cluster { vec![(Resource::Cluster, "*".to_owned())] } else { Vec::new() },
        ];
        let things = things.concat();
        if things.is_empty() {
            return usage("no resource specified", "for example --topic orders, or --cluster");
        }
        let rights: Vec<(Right, bool)> = self
            .allow
            .iter()
            .map(|right| (*right, false))
            .chain(self.deny.iter().map(|right| (*right, true)))
            .collect();
        if rights.is_empty() {
            return usage("no permission specified", "for example --allow read,write");
        }
        let mut rules = Vec::new();
        for who in &self.principals {
            for (right, deny) in &rights {
                for (resource, name) in &things {
                    rules.push(pb::Rule {
                        who: who.clone(),
                        resource: word(*resource),
                        name: name.clone(),
                        prefix: self.prefix && name != "*",
                        right: word(*right),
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
fn told(rule: &pb::Rule) -> String {
    let verb = if rule.deny { "denied" } else { "allowed" };
    let host = text(&rule.host).map(|host| format!(" from {host}")).unwrap_or_default();
    format!("{} is {verb} to {} {} {}{host}", rule.who, rule.right, rule.resource, name(rule))
}

fn name(rule: &pb::Rule) -> String {
    format!("{}{}", rule.name, if rule.prefix { "…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_command_that_allows_it_and_a_user_who_is_not_there() {
        let asked = pb::CheckRightRequest {
            user: "bob".into(),
            right: "read".into(),
            resource: "topic".into(),
            name: "orders".into(),
        };
        let mut found = pb::CheckRightResponse { unknown_user: true, ..Default::default() };
        let told = notes(&asked, &found);
        assert!(
            told[0].contains("no user \"bob\"") && told[0].ends_with("altair-cli user create bob"),
            "{told:?}"
        );
        assert_eq!(told[1], "to allow it: altair-cli acl add --principal bob --allow read --topic orders");
        (found.unknown_user, found.rule) = (false, Some(pb::Rule { deny: true, ..Default::default() }));
        assert!(notes(&asked, &found)[0].ends_with("altair-cli acl list --principal bob"));
        found.allowed = true;
        assert!(notes(&asked, &found).is_empty());
    }

    #[test]
    fn flags_make_a_rule_for_each_combination_and_say_what_is_missing() {
        let mut flags = Rules {
            principals: vec!["alice".into(), "role:ops".into()],
            allow: vec![Right::Read, Right::Write],
            topics: vec!["shop.".into(), "*".into()],
            prefix: true,
            ..Rules::default()
        };
        let rules = flags.all().unwrap();
        assert_eq!(rules.len(), 8);
        assert_eq!(told(&rules[0]), "alice is allowed to read topic shop.…");
        assert!(!rules[1].prefix, "* is never a prefix");
        flags.topics.clear();
        assert!(flags.all().is_err());
        flags.cluster = true;
        assert_eq!(flags.all().unwrap()[0].name, "*");
        flags.allow.clear();
        assert!(flags.all().is_err());
    }
}
