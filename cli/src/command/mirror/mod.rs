//! The `mirror` command: copies topics from another cluster, and promotes the copies.

pub(crate) mod args;
mod output_format;

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::Duration;

use client::{ClientError, MirrorAdmin};
use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::{CreateArgs, MirrorCommand, SwitchoverArgs};
use self::output_format::{MIRRORS, UNSEALED_TOPICS, failover_loss, mirror_row, status, unsealed_row};
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, TIMEOUT};
use crate::output::{CommandOutput, Row};
use crate::stderr_messages::{self, confirm};
use crate::termination_signals::TerminationSignals;
use crate::value_syntax::pluralize;

/// Interval between status requests during a switchover. Writes are blocked until the command returns.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const AFTER_PROMOTION: &str = "the topics are writable; point the clients at this cluster and restart the \
    clients";
const FAILOVER_WARNING: &str = "if records were not copied, a transaction can be incomplete, and new records \
    reuse their offsets unless you skip those. Otherwise, clients must discard the ETags and fencing tokens of the source cluster";
const USER_FAILBACK_WARNING: &str = "a failback with --users can undo the changes to this cluster's users, API \
    tokens and ACLs that were not copied before a failover: repeat such revocations in the source cluster";

pub(crate) async fn run(context: &CommandContext, command: MirrorCommand) -> Result<(), CommandFailure> {
    let is_unseal = matches!(command, MirrorCommand::Unseal { .. });
    context.out.exit_if_field_help(if is_unseal { &UNSEALED_TOPICS } else { &MIRRORS })?;
    let admin = &context.client()?.mirrors();
    let request = |method, name| context.log_request(method, pb::MirrorRequest { name });
    let output = match command {
        MirrorCommand::Create(args) => create(context, admin, args).await?,
        MirrorCommand::List { watch } => return context.watch(&watch, || list(context, admin)).await,
        MirrorCommand::Status { name, watch } => {
            let show = || async { context.out.show(status(&describe(context, admin, &name).await?)) };
            return context.watch(&watch, show).await;
        }
        MirrorCommand::Update {
            name,
            from,
            topics,
            schemas,
            users,
            exclude_groups,
            include_groups,
            clear_credentials,
            security,
        } => {
            let (certificate, security) = (security.read_certificate()?, security.read()?);
            let request = pb::UpdateMirrorRequest {
                name,
                from,
                topics,
                schemas,
                users,
                exclude_groups,
                include_groups,
                security,
            };
            update(context, admin, request, certificate, clear_credentials).await?
        }
        MirrorCommand::Pause { name } => {
            status(&admin.pause_mirror(request("Mirrors/PauseMirror", name)).await?)
        }
        MirrorCommand::Resume { name } => {
            status(&admin.resume_mirror(request("Mirrors/ResumeMirror", name)).await?)
        }
        MirrorCommand::Switchover(SwitchoverArgs { name, cancel: true, .. }) => {
            status(&admin.cancel_switchover(request("Mirrors/CancelSwitchover", name)).await?)
        }
        MirrorCommand::Switchover(args) => switchover(context, admin, args).await?,
        MirrorCommand::Failover { name, yes } => failover(context, admin, name, yes).await?,
        MirrorCommand::Resync { name, topics, yes } => {
            let is_renamed = |topic: &pb::MirroredTopic| {
                topic.state == "stopped" && (topics.is_empty() || topics.contains(&topic.topic))
            };
            print_sizes(admin, &name, is_renamed).await;
            confirm(
                &format!(
                    "rename the copies of the stopped topics of mirror {name}, and copy these topics again"
                ),
                yes,
                "",
            )?;
            let resync =
                context.log_request("Mirrors/ResyncMirror", pb::ResyncMirrorRequest { name, topics });
            status(&admin.resync_mirror(resync).await?)
        }
        MirrorCommand::Delete { name, delete_topics, yes } => {
            if delete_topics {
                print_sizes(admin, &name, |topic| topic.partitions > 0).await;
            }
            let copies = if delete_topics { " and its copies of the topics" } else { "" };
            confirm(&format!("delete mirror {name}{copies}"), yes, "")?;
            let delete = pb::DeleteMirrorRequest { name: name.clone(), delete_topics };
            admin.delete_mirror(context.log_request("Mirrors/DeleteMirror", delete)).await?;
            let row = Row::without_cells(&name, json!({ "name": name, "deleted": true }));
            CommandOutput::single(&MIRRORS, row).detail(format!("deleted mirror {name}"))
        }
        MirrorCommand::Unseal { topics, yes } => unseal(context, admin, topics, yes).await?,
    };
    context.out.show(output)
}

async fn create(
    context: &CommandContext,
    admin: &MirrorAdmin,
    args: CreateArgs,
) -> Result<CommandOutput, CommandFailure> {
    let CreateArgs { name, from, topics, schemas, users, rf: replication_factor, failback, yes, security } =
        args;
    let request = pb::CreateMirrorRequest {
        name,
        from,
        topics,
        schemas,
        users,
        replication_factor,
        failback,
        security: None,
    };
    // The request is logged before the credentials are added.
    let request = context.log_request("Mirrors/CreateMirror", request);
    let certificate = security.read_certificate()?;
    let request = pb::CreateMirrorRequest { security: security.read()?, ..request };
    let send = async |preview| match certificate.clone() {
        None if preview => admin.preview_mirror(request.clone()).await,
        None => admin.create_mirror(request.clone()).await,
        certificate => {
            let mirror = Some(request.clone());
            let mut request = pb::CreateMirrorWithCertificateRequest::default();
            (request.mirror, request.certificate, request.preview) = (mirror, certificate, preview);
            admin.create_mirror_with_certificate(request).await
        }
    };
    if failback && users {
        stderr_messages::warn(&[USER_FAILBACK_WARNING.to_owned()]);
    }
    // Scripts get no question. The response has the same warnings.
    if failback && !yes && std::io::stdin().is_terminal() {
        let renames = match send(true).await {
            Err(error) if error.code() == ErrorCode::UnsupportedVersion => {
                vec!["this broker cannot report which topics the failback renames".to_owned()]
            }
            preview => preview?.warnings,
        };
        stderr_messages::warn(&renames);
        confirm("rename these topics, and copy them again from the source cluster", renames.is_empty(), "")?;
    }
    let mirror = match send(false).await {
        Err(error) if certificate.is_some() => return Err(explain_unsupported(error, "--source-cert")),
        created => created?,
    };
    if users && !mirror.users {
        let message = "the mirror was created, but the broker is too old to support --users";
        return Err(ApiError::new(ErrorCode::NotSupported, message)
            .hint("upgrade this cluster, and update the mirror")
            .into());
    }
    warn_if_users_exposed(&mirror);
    Ok(status(&mirror).note(format!("next: altair-cli mirror status {}", mirror.name)))
}

async fn update(
    context: &CommandContext,
    admin: &MirrorAdmin,
    request: pb::UpdateMirrorRequest,
    certificate: Option<pb::SourceCertificate>,
    clear_credentials: bool,
) -> Result<CommandOutput, CommandFailure> {
    let is_basic = certificate.is_none() && !clear_credentials;
    if is_basic && request == (pb::UpdateMirrorRequest { name: request.name.clone(), ..Default::default() }) {
        return Err(CommandFailure::usage(
            "no changes specified",
            "use --from, --topic, --schemas, --users, --exclude-group, --include-group or --source-*",
        ));
    }
    context
        .log_request("Mirrors/UpdateMirror", pb::UpdateMirrorRequest { security: None, ..request.clone() });
    let mirror = if is_basic {
        admin.update_mirror(request.clone()).await?
    } else {
        let flag = if certificate.is_some() { "--source-cert" } else { "--clear-credentials" };
        let update = Some(request.clone());
        let mut request = pb::UpdateMirrorCredentialsRequest::default();
        request.update = update;
        request.certificate = certificate;
        request.clear_credentials = clear_credentials;
        admin.update_mirror_credentials(request).await.map_err(|error| explain_unsupported(error, flag))?
    };
    check_update_applied(&request, &mirror)?;
    warn_if_users_exposed(&mirror);
    Ok(status(&mirror))
}

/// Names the flag whose RPC the broker does not implement.
fn explain_unsupported(error: ClientError, flag: &str) -> CommandFailure {
    if error.code() != ErrorCode::UnsupportedVersion {
        return error.into();
    }
    ApiError::new(ErrorCode::NotSupported, format!("the broker is too old to support {flag}"))
        .hint("upgrade the brokers of this cluster")
        .into()
}

fn warn_if_users_exposed(mirror: &pb::Mirror) {
    if mirror.users && !mirror.source_tls {
        stderr_messages::warn(&[
            "the mirror transfers password hashes unencrypted; use --source-tls".to_owned()
        ]);
    }
}

async fn list(context: &CommandContext, admin: &MirrorAdmin) -> Result<(), CommandFailure> {
    let request = context.log_request("Mirrors/ListMirrors", pb::ListMirrorsRequest {});
    let rows = admin.list_mirrors(request).await?.mirrors.iter().map(mirror_row).collect();
    context.out.show(CommandOutput::list(&MIRRORS, rows).note_if_empty("no mirrors"))
}

async fn describe(
    context: &CommandContext,
    admin: &MirrorAdmin,
    name: &str,
) -> Result<pb::Mirror, CommandFailure> {
    let request = context.log_request("Mirrors/DescribeMirror", pb::MirrorRequest { name: name.to_owned() });
    Ok(admin.describe_mirror(request).await?)
}

/// Prints the number of records in each topic that a command is about to rename or delete. The command does not
/// require the permission to describe the mirror, and reports any other error itself.
async fn print_sizes(admin: &MirrorAdmin, name: &str, is_affected: impl Fn(&pb::MirroredTopic) -> bool) {
    let mirror = admin.describe_mirror(pb::MirrorRequest { name: name.to_owned() }).await.unwrap_or_default();
    for topic in mirror.topics.into_iter().filter(is_affected) {
        let records = topic.local_records.map(|count| pluralize(count, "record"));
        let records = records.as_deref().unwrap_or("an unknown number of records");
        let risk = if topic.lag_unknown { ", which the source cluster may not have" } else { "" };
        stderr_messages::note(&format!("{} has {records} in this cluster{risk}", topic.topic));
    }
}

/// Starts a switchover unless one is in progress, and waits until it ends.
async fn switchover(
    context: &CommandContext,
    admin: &MirrorAdmin,
    args: SwitchoverArgs,
) -> Result<CommandOutput, CommandFailure> {
    let SwitchoverArgs { name, force, no_wait, yes, .. } = args;
    let mirror = describe(context, admin, &name).await?;
    if mirror.state != "switching" {
        stderr_messages::warn(&mirror.warnings);
        confirm(
            &format!("move the topics of mirror {name} from {} to this cluster", mirror.from.join(",")),
            yes,
            "",
        )?;
    }
    let request = context
        .log_request("Mirrors/StartSwitchover", pb::StartSwitchoverRequest { name: name.clone(), force });
    let mut mirror = admin.start_switchover(request.clone()).await?;
    let cancel =
        format!("the switchover continues; to cancel it: altair-cli mirror switchover {name} --cancel");
    if mirror.state == "promoted" {
        return Ok(status(&mirror).note(AFTER_PROMOTION));
    } else if no_wait {
        return Ok(status(&mirror).note(cancel));
    }
    let mut interrupts = TerminationSignals::listen_for_ctrl_c()?;
    let mut printed = BTreeSet::new();
    while mirror.state == "switching" {
        mirror.warnings.retain(|warning| printed.insert(warning.clone()));
        stderr_messages::warn(&mirror.warnings);
        let poll = async {
            tokio::time::sleep(POLL_INTERVAL).await;
            describe(context, admin, &name).await
        };
        tokio::select! {
            polled = poll => match polled {
                // The switchover outlives a broker failure, so keep waiting.
                Err(CommandFailure::Api(error)) if error.retriable() => mirror.warnings.push(error.message),
                polled => mirror = polled?,
            },
            () = interrupts.next() => {
                stderr_messages::note(&cancel);
                return Err(CommandFailure::Reported(TIMEOUT));
            }
        }
    }
    if mirror.state != "promoted" {
        let message = format!("the switchover was cancelled, and mirror {name} is {}", mirror.state);
        return Err(ApiError::new(ErrorCode::MirrorConflict, message)
            .reason(mirror.warnings.join("; "))
            .into());
    }
    // For a promoted mirror, the call only waits until the partitions are writable.
    Ok(status(&admin.start_switchover(request).await?).note(AFTER_PROMOTION))
}

/// Fails if an older broker has ignored a part of the update.
fn check_update_applied(update: &pb::UpdateMirrorRequest, mirror: &pb::Mirror) -> Result<(), ApiError> {
    let flag = if update.schemas.is_some_and(|schemas| schemas != mirror.schemas) {
        "--schemas"
    } else if update.users.is_some_and(|users| users != mirror.users) {
        "--users"
    } else if update.exclude_groups.iter().any(|group| !mirror.excluded_groups.contains(group)) {
        "--exclude-group"
    } else {
        return Ok(());
    };
    Err(ApiError::new(
        ErrorCode::NotSupported,
        format!("the broker is too old to support {flag} in an update"),
    )
    .reason("changes to the addresses, topics and credentials were applied")
    .hint("upgrade the brokers of this cluster"))
}

async fn failover(
    context: &CommandContext,
    admin: &MirrorAdmin,
    name: String,
    yes: bool,
) -> Result<CommandOutput, CommandFailure> {
    let mirror = describe(context, admin, &name).await?;
    mirror.topics.iter().for_each(|topic| stderr_messages::note(&failover_loss(topic)));
    stderr_messages::warn(&mirror.warnings);
    stderr_messages::warn(&[FAILOVER_WARNING.to_owned()]);
    let question =
        format!("fail over mirror {name}: make its topics writable without the records that were not copied");
    confirm(&question, yes, "if the source cluster is reachable, use `altair-cli mirror switchover`")?;
    let mirror = admin
        .failover_mirror(context.log_request("Mirrors/FailoverMirror", pb::MirrorRequest { name }))
        .await?;
    let skip = "before the producers start, run `altair-cli partition skip-offsets TOPIC...`, so that new records do not \
                reuse the offsets of those that were not copied";
    Ok(status(&mirror).note(skip).note(AFTER_PROMOTION).note(
        "the source cluster may still accept writes: make sure that no client connects to the source \
         cluster",
    ))
}

async fn unseal(
    context: &CommandContext,
    admin: &MirrorAdmin,
    topics: Vec<String>,
    yes: bool,
) -> Result<CommandOutput, CommandFailure> {
    let question =
        format!("make {} writable, although another cluster may accept writes too", topics.join(", "));
    confirm(&question, yes, "if the target cluster is reachable, cancel the switchover there instead")?;
    let rows = topics.iter().map(|topic| unsealed_row(topic)).collect();
    admin
        .unseal_topics(context.log_request("Mirrors/UnsealTopics", pb::UnsealTopicsRequest { topics }))
        .await?;
    Ok(CommandOutput::list(&UNSEALED_TOPICS, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_that_the_broker_ignored_is_an_error() {
        let unchanged = pb::Mirror { schemas: true, users: true, ..Default::default() };
        let changed = pb::Mirror { excluded_groups: vec!["g".into()], ..Default::default() };
        for update in [
            pb::UpdateMirrorRequest { users: Some(false), ..Default::default() },
            pb::UpdateMirrorRequest { schemas: Some(false), ..Default::default() },
            pb::UpdateMirrorRequest { exclude_groups: vec!["g".into()], ..Default::default() },
        ] {
            assert_eq!(check_update_applied(&update, &unchanged).unwrap_err().code, ErrorCode::NotSupported);
            check_update_applied(&update, &changed).unwrap();
        }
    }
}
