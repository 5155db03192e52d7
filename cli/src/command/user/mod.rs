//! The `user` command: manages user accounts, roles and passwords.

pub(crate) mod args;
mod password_input;

use serde_json::json;
use wire::pb;

use self::args::UserCommand;
use super::format_helpers::nonzero_time;
use super::revocation_warning::with_revocation_warning;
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
            put_user(context, pb::PutUserRequest { name, password: String::new(), roles, exists: true }).await
        }
        UserCommand::Passwd { name, password } => {
            let password = password.read(&name)?;
            context.log_request("Security/ChangePassword", &name);
            let request = pb::ChangePasswordRequest { name: name.clone(), password };
            with_revocation_warning(context, context.client()?.security().change_password(request)).await?;
            stderr_messages::note(&format!(
                "changed the password of {name}; sessions that used the old password have ended"
            ));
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
    let delete = async |name: &str| {
        let request = pb::DeleteUserRequest { name: name.to_owned() };
        let request = context.log_request("Security/DeleteUser", request);
        with_revocation_warning(context, security.delete_user(request)).await?;
        let json = json!({ "name": name, "deleted": true });
        Ok(Row::from_json_with_cells(&USERS, json, [("PASSWORD", "deleted".to_owned())]))
    };
    context.show_each(&USERS, names, delete).await
}
