//! The `quota` command: manages rate and connection limits for users, clients and topics.

pub(crate) mod args;

use serde_json::json;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::{QuotaCommand, QuotaEntity, QuotaFlagValue};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};

kind! {
    QUOTAS = "quotas" [
        kind "TYPE", name "NAME", produce_bytes "PRODUCE/S" Size, fetch_bytes "FETCH/S" Size,
        requests "REQUESTS/S" Number, connections "CONNECTIONS" Number
    ] plain_row(quota: &pb::Quota)
    kind: "string", "user, client, user-client or topic" = quota.kind;
    name: "string", "name of the user, client or topic; * is the default for those without their own quota" = quota.name;
    produce_bytes: "number or null", "produce limit in bytes per second per broker; null if unlimited" = quota.produce_bytes;
    fetch_bytes: "number or null", "fetch limit in bytes per second" = quota.fetch_bytes;
    requests: "number or null", "limit on requests per second" = quota.requests;
    connections: "number or null", "limit on open connections" = quota.connections;
    deleted: "boolean", "delete: true if the quota was deleted";
}

pub(crate) async fn run(context: &CommandContext, command: QuotaCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&QUOTAS)?;
    let security = context.client()?.security();
    let list_quotas = async || {
        let request = context.log_request("Security/ListQuotas", pb::ListQuotasRequest {});
        Ok::<_, CommandFailure>(security.list_quotas(request).await?.quotas)
    };
    match command {
        QuotaCommand::Set { whose: entity, produce, fetch, requests, connections } => {
            let flags = [
                ("produce_bytes", produce),
                ("fetch_bytes", fetch),
                ("requests", requests),
                ("connections", connections),
            ];
            if flags.iter().all(|(_, flag)| flag.is_none()) {
                return Err(CommandFailure::usage("no limit specified", "for example --produce 10MiB"));
            }
            let (kind, name) = entity.kind_and_name()?;
            let limit = |flag: Option<QuotaFlagValue>, old: Option<u64>| flag.map_or(old, |flag| flag.0);
            let with_flags = |old: pb::Quota| pb::Quota {
                kind: kind.clone(),
                name: name.clone(),
                produce_bytes: limit(produce, old.produce_bytes),
                fetch_bytes: limit(fetch, old.fetch_bytes),
                requests: limit(requests, old.requests),
                connections: limit(connections, old.connections.map(u64::from))
                    .map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
            };
            let removed = flags.into_iter().filter(|(_, flag)| matches!(flag, Some(QuotaFlagValue(None))));
            let remove = removed.map(|(name, _)| name.to_owned()).collect();
            let request = pb::UpdateQuotaRequest { quota: Some(with_flags(pb::Quota::default())), remove };
            let quota =
                match security.update_quota(context.log_request("Security/UpdateQuota", request)).await {
                    // An older broker can only replace a quota.
                    Err(error) if error.code() == ErrorCode::UnsupportedVersion => {
                        let existing = list_quotas()
                            .await?
                            .into_iter()
                            .find(|quota| quota.kind == kind && quota.name == name);
                        let quota = with_flags(existing.unwrap_or_default());
                        let request = pb::SetQuotaRequest { quota: Some(quota.clone()) };
                        security.set_quota(context.log_request("Security/SetQuota", request)).await?;
                        quota
                    }
                    updated => updated?,
                };
            context.out.show(CommandOutput::single(&QUOTAS, row(&quota)))
        }
        QuotaCommand::List => {
            let rows: Vec<Row> = list_quotas().await?.iter().map(row).collect();
            let note = match rows.is_empty() {
                true => "no quotas; next: altair-cli quota set --principal alice --produce 10MiB",
                false => "each broker enforces these limits independently",
            };
            context.out.show(CommandOutput::list(&QUOTAS, rows).note(note))
        }
        QuotaCommand::Delete { whose: entity } => {
            let (kind, name) = entity.kind_and_name()?;
            let request = pb::DeleteQuotaRequest { kind: kind.clone(), name: name.clone() };
            security.delete_quota(context.log_request("Security/DeleteQuota", request)).await?;
            let mut row = row(&pb::Quota { kind, name, ..pb::Quota::default() });
            row.add("deleted", json!(true));
            context.out.show(CommandOutput::single(&QUOTAS, row))
        }
    }
}

impl QuotaEntity {
    fn kind_and_name(&self) -> Result<(String, String), CommandFailure> {
        let Self { user, client, topic } = self;
        if let (Some(user), Some(client)) = (user, client) {
            if user.contains('/') {
                let message = "a user whose name contains / cannot have a quota per client ID";
                return Err(CommandFailure::usage(message, "set a quota for the user"));
            }
            return Ok(("user-client".to_owned(), format!("{user}/{client}")));
        }
        let candidates = [("user", user), ("client", client), ("topic", topic)];
        let found = candidates.into_iter().find_map(|(kind, name)| Some((kind.to_owned(), name.clone()?)));
        Ok(found.unwrap_or_default())
    }
}

fn row(quota: &pb::Quota) -> Row {
    Row { name: format!("{}/{}", quota.kind, quota.name), ..plain_row(quota) }
}
