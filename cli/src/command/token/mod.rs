//! The `token` command: manages API tokens, with which applications authenticate as a user.

pub(crate) mod args;

use std::collections::BTreeSet;
use std::io::Write as _;

use serde_json::json;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::redaction::api_token_id;

use self::args::TokenCommand;
use super::format_helpers::{non_empty, nonzero_time};
use super::revocation_warning::{remaining_access, with_revocation_warning};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, OutputFormat, Row, kind};
use crate::stderr_messages;

kind! {
    TOKENS = "tokens" [id "ID", user "USER", created_ms "CREATED" Time, expires_ms "EXPIRES" Time, note "NOTE"]
    row(key: &pb::Key)
    id: "string", "token ID, as accepted by token delete" = key.id;
    user: "string", "user that the token authenticates as" = key.user;
    created_ms: "number or null", "creation time in milliseconds since the Unix epoch" = nonzero_time(key.created_ms);
    expires_ms: "number or null", "expiry time in milliseconds since the Unix epoch; null if the token never expires" = nonzero_time(key.expires_ms);
    note: "string or null", "note added by the token's owner" = non_empty(&key.note);
    token: "string", "create: the secret token value";
    deleted: "boolean", "delete: true if the token was deleted";
}

pub(crate) async fn run(context: &CommandContext, command: TokenCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&TOKENS)?;
    let security = context.client()?.security();
    match command {
        TokenCommand::Create { user, expires, note } => {
            if context.existence_flag.is_set() {
                check_absent(context, &user, &note).await?;
            }
            let lifetime_ms = expires.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
            let request = pb::CreateKeyRequest { user, lasts_ms: lifetime_ms, note };
            let response = security.create_key(context.log_request("Security/CreateKey", request)).await?;
            if context.chosen_format() == Some(OutputFormat::Value) {
                return Ok(writeln!(std::io::stdout(), "{}", response.secret)?);
            }
            let mut row = row(&response.key.unwrap_or_default());
            row.add("token", json!(response.secret));
            let detail = format!("token {}", response.secret);
            context.out.show(CommandOutput::single(&TOKENS, row).detail(detail).note(
                "the token is not shown again; applications read it from ALTAIR_TOKEN, or send it \
                         as `authorization: Bearer …`",
            ))
        }
        TokenCommand::List => {
            let request = context.log_request("Security/ListKeys", pb::ListKeysRequest {});
            let keys = security.list_keys(request).await?.keys;
            context.out.show(CommandOutput::list(&TOKENS, keys.iter().map(row).collect()))
        }
        TokenCommand::Delete { ids, yes } => {
            let ids = Vec::from_iter(ids.iter().map(|id| api_token_id(id).unwrap_or(id).to_owned()));
            stderr_messages::confirm(&format!("delete {}", ids.join(", ")), yes, "")?;
            let keys = security.list_keys(pb::ListKeysRequest {}).await.unwrap_or_default().keys;
            let users =
                BTreeSet::from_iter(keys.iter().filter(|key| ids.contains(&key.id)).map(|key| &key.user));
            let delete = async |id: &str| {
                let request = pb::DeleteKeyRequest { id: id.to_owned() };
                let request = context.log_request("Security/DeleteKey", request);
                with_revocation_warning(context, security.delete_key(request)).await?;
                let json = json!({ "id": id, "deleted": true });
                Ok(Row::from_json_with_cells(&TOKENS, json, [("USER", "deleted".to_owned())]))
            };
            context.show_each(&TOKENS, &ids, delete).await?;
            for user in users {
                stderr_messages::warn(&remaining_access(context, user).await);
            }
            Ok(())
        }
    }
}

/// Fails if the user has an unexpired token with this note. Tokens have no name, so the note identifies one.
async fn check_absent(context: &CommandContext, user: &str, note: &str) -> Result<(), CommandFailure> {
    let client = context.client()?;
    let now_ms = client.admin().cluster_status(pb::ClusterStatusRequest {}).await?.time_ms;
    let keys = client.security().list_keys(pb::ListKeysRequest {}).await?.keys;
    let mut unexpired = keys.iter().filter(|key| key.expires_ms == 0 || key.expires_ms > now_ms);
    match unexpired.find(|key| key.user == user && key.note == note) {
        Some(key) => {
            Err(CommandFailure::new(ErrorCode::UserExists, format!("token {} already exists", key.id)))
        }
        None => Ok(()),
    }
}
