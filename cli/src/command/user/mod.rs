//! The `user` command: manages user accounts, roles and passwords.

pub(crate) mod args;
mod password_input;

use resources::model::ResourceKind;
use serde_json::json;
use wire::pb;

use self::args::UserCommand;
use super::format_helpers::nonzero_time;
use super::revocation_warning::{
    acl_ref, remaining_access, resource_ref, warn_about_remaining_grants, with_owner_warning,
    with_revocation_warning,
};
use crate::command::acl::split_principals;
use crate::context::CommandContext;
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::stderr_messages;

kind! {
    USERS = "users" [
        name "USER" TextOrDash, roles "ROLES", "PASSWORD" = if user.has_password { "set" } else { "-" }.to_owned(),
        created_ms "CREATED" Time
    ] row(user: &pb::User)
    name: "string", "user name" = user.name;
    roles: "array of string", "roles; ACLs for role:NAME also apply to the user" = user.roles;
    has_password: "boolean", "false if the user authenticates only with tokens or certificates" = user.has_password;
    created_ms: "number or null", "creation time in milliseconds since the Unix epoch" = nonzero_time(user.created_ms);
    deleted: "boolean", "delete: true if the user was deleted";
}

pub(crate) async fn run(context: &CommandContext, command: UserCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&USERS)?;
    match command {
        UserCommand::Create { name, roles, no_password, password } => {
            let password = if no_password { String::new() } else { password.read(&name)? };
            let roles = roles.iter().flat_map(|list| split_principals(list)).collect();
            put_user(context, pb::PutUserRequest { name, password, roles, exists: false }).await
        }
        UserCommand::Update { name, roles } => {
            let roles = roles
                .iter()
                .flat_map(|list| split_principals(list))
                .filter(|role| !role.is_empty())
                .collect();
            update_roles(context, &name, roles).await
        }
        UserCommand::Passwd { name, password } => {
            let password = password.read(&name)?;
            context.log_request("Security/ChangePassword", &name);
            let request = pb::ChangePasswordRequest { name: name.clone(), password };
            // Callers who change their own password cannot ask afterwards.
            let remaining = remaining_access(context, &name).await;
            let security = context.client()?.security();
            let change = Box::pin(with_revocation_warning(context, security.change_password(request)));
            with_owner_warning(context, vec![resource_ref(ResourceKind::User, &name)], change).await?;
            stderr_messages::warn(&remaining);
            stderr_messages::note(&format!(
                "changed the password of {name}; sessions that used the old password have ended"
            ));
            stderr_messages::note(
                "to change an application's password without downtime, see \
                 docs/credentials.md#change-an-applications-password",
            );
            Ok(())
        }
        UserCommand::List => list(context).await,
        UserCommand::Whoami => who_am_i(context).await,
        UserCommand::Delete { names, yes } => delete(context, &names, yes).await,
    }
}

/// Creates or updates a user. Only the name is shown with `-v`, because the request contains a password.
async fn put_user(context: &CommandContext, request: pb::PutUserRequest) -> Result<(), CommandFailure> {
    context.log_request("Security/PutUser", &request.name);
    let (name, is_new) = (request.name.clone(), !request.exists);
    let security = context.client()?.security();
    let change = security.put_user(request);
    let user = if is_new { change.await? } else { with_revocation_warning(context, change).await? };
    let has_no_roles = is_new && user.roles.is_empty();
    let name = shell_quote(&name).unwrap_or_default();
    let next = format!("next: altair-cli acl add --principal {name} --allow read,write --topic orders");
    context.out.show(CommandOutput::single(&USERS, row(&user)).note_if(has_no_roles, next))
}

/// Replaces a user's roles, and reports what has become of the ACLs of the removed ones.
async fn update_roles(
    context: &CommandContext,
    name: &str,
    roles: Vec<String>,
) -> Result<(), CommandFailure> {
    let security = context.client()?.security();
    let users = security.list_users(pb::ListUsersRequest {}).await.unwrap_or_default().users;
    let previous = users.into_iter().filter(|user| user.name == name).flat_map(|user| user.roles);
    let removed =
        Vec::from_iter(previous.filter(|role| !roles.contains(role)).map(|role| format!("role:{role}")));
    let request = pb::PutUserRequest { name: name.to_owned(), password: String::new(), roles, exists: true };
    let change = Box::pin(put_user(context, request));
    with_owner_warning(context, vec![resource_ref(ResourceKind::User, name)], change).await?;
    if removed.is_empty() {
        return Ok(());
    }
    let acls = security.list_rules(pb::ListRulesRequest {}).await.unwrap_or_default().rules;
    let for_user = |acl: &pb::Rule| pb::Rule { id: String::new(), who: name.to_owned(), ..acl.clone() };
    let lost = acls.iter().filter(|acl| removed.contains(&acl.who));
    for denial in lost.clone().filter(|acl| acl.deny) {
        let outcome = match acls.iter().find(|acl| acl.who == name && for_user(acl) == for_user(denial)) {
            Some(copy) => format!("still applies to {name}; to lift it: altair-cli acl remove {}", copy.id),
            None => format!("no longer applies to {name}"),
        };
        stderr_messages::warn(&[format!("deny ACL {} of {} {outcome}", denial.id, denial.who)]);
    }
    warn_about_remaining_grants(context, lost.map(for_user).collect()).await;
    Ok(())
}

async fn list(context: &CommandContext) -> Result<(), CommandFailure> {
    let security = context.client()?.security();
    let users =
        security.list_users(context.log_request("Security/ListUsers", pb::ListUsersRequest {})).await?.users;
    let view = CommandOutput::list(&USERS, users.iter().map(row).collect());
    context.out.show(view.note_if_empty("no users; next: altair-cli user create alice"))
}

async fn who_am_i(context: &CommandContext) -> Result<(), CommandFailure> {
    let security = context.client()?.security();
    let user = security.who_am_i(context.log_request("Security/WhoAmI", pb::WhoAmIRequest {})).await?;
    let anonymous_note =
        "anonymous: authentication is disabled, or no credentials were given (--user, ALTAIR_TOKEN)";
    context.out.show(CommandOutput::single(&USERS, row(&user)).note_if(user.name.is_empty(), anonymous_note))
}

async fn delete(context: &CommandContext, names: &[String], yes: bool) -> Result<(), CommandFailure> {
    let question = format!("delete {}, revoke their API tokens and end their sessions", names.join(", "));
    stderr_messages::confirm(&question, yes, "")?;
    let security = context.client()?.security();
    let acls_of = async |name: &str| {
        let mut acls = security.list_rules(pb::ListRulesRequest {}).await.ok()?.rules;
        acls.retain(|acl| acl.who == name);
        Some(acls)
    };
    let delete = async |name: &str| {
        let (rules, grants): (Vec<_>, Vec<_>) =
            acls_of(name).await.unwrap_or_default().into_iter().partition(|acl| acl.deny);
        let deleted =
            grants.into_iter().map(acl_ref).chain([resource_ref(ResourceKind::User, name)]).collect();
        let request = pb::DeleteUserRequest { name: name.to_owned() };
        let request = context.log_request("Security/DeleteUser", request);
        let change = Box::pin(with_revocation_warning(context, security.delete_user(request)));
        with_owner_warning(context, deleted, change).await?;
        // Older brokers delete these with the user, although they may block a certificate.
        if !rules.is_empty() && acls_of(name).await.is_some_and(|kept| !kept.iter().any(|acl| acl.deny)) {
            security.change_rules(pb::ChangeRulesRequest { rules, remove: false }).await?;
        }
        stderr_messages::warn(&remaining_access(context, name).await);
        let json = json!({ "name": name, "deleted": true });
        Ok(Row::from_json_with_cells(&USERS, json, [("PASSWORD", "deleted".to_owned())]))
    };
    context.show_each(&USERS, names, delete).await
}
