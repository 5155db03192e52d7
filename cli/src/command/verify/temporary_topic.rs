//! Creates and deletes the temporary topic of a `verify` run.

use std::cell::Cell;

use client::{Client, ClientError, Clock};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::args::VerifyRunArgs;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::stderr_messages;
use crate::value_syntax::{pluralize, time_text};

/// Replication factor if `--rf` is not given and the cluster has enough brokers.
const DEFAULT_RF: u32 = 3;

/// Length of the timestamp in the topic name, such as `20261120t100000`.
const TIMESTAMP_LEN: usize = 15;

/// Builds a unique topic name from the prefix, the current time and the process ID.
///
/// # Errors
/// Fails if the prefix results in an invalid topic name.
pub(super) fn unique_name(prefix: &str) -> Result<String, CommandFailure> {
    // Truncate a time like 2026-11-20T10:00:00.123Z to seconds, and drop the punctuation.
    let now = time_text(Clock::system().now_ms());
    let now: String = now.chars().filter(char::is_ascii_alphanumeric).take(TIMESTAMP_LEN).collect();
    let name = format!("{prefix}-{}-{}", now.to_lowercase(), std::process::id());
    wire::topic_name::validate(&name)?;
    Ok(name)
}

/// Returns the requested replication factor, or else `DEFAULT_RF` capped at the number of live brokers.
///
/// # Errors
/// Fails if the brokers cannot be listed.
pub(super) async fn choose_replication_factor(
    context: &CommandContext,
    client: &Client,
    requested: Option<u32>,
) -> Result<u32, CommandFailure> {
    if let Some(requested) = requested {
        return Ok(requested);
    }
    let request = context.log_request("Admin/ListBrokers", pb::ListBrokersRequest {});
    let brokers = client.admin().list_brokers(request).await?.brokers;
    let alive = brokers.iter().filter(|broker| broker.state() == pb::BrokerState::Alive).count();
    let rf = u32::try_from(alive).unwrap_or(DEFAULT_RF).clamp(1, DEFAULT_RF);
    if rf < DEFAULT_RF {
        stderr_messages::note(&format!(
            "the cluster has only {}, so each partition gets {}; the loss of a broker may stop the run",
            pluralize(alive as u64, "running broker"),
            pluralize(rf.into(), "replica")
        ));
    }
    Ok(rf)
}

/// Creates the topic and waits for its leaders. `may_exist` is true whenever the topic may have been created.
///
/// # Errors
/// Returns the broker's error, for example if there are too few brokers or the name is taken.
pub(super) async fn create(
    context: &CommandContext,
    client: &Client,
    args: &VerifyRunArgs,
    name: &str,
    rf: u32,
    may_exist: &Cell<bool>,
) -> Result<(), CommandFailure> {
    let setting = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let request = pb::CreateTopicRequest {
        name: name.to_owned(),
        partitions: args.partitions,
        replication_factor: rf,
        // Disable retention: a record deleted by retention would be indistinguishable from a lost one.
        config: [
            setting("retention_ms", "none"),
            setting("retention_bytes", "none"),
            setting("description", "test topic of altair-cli verify; can be deleted after the run"),
        ]
        .into(),
        wait_ms: context.timeout_ms(),
        ..pb::CreateTopicRequest::default()
    };
    may_exist.set(true);
    let created = client.admin().create_topic(context.log_request("Admin/CreateTopic", request)).await;
    created.map(drop).map_err(|error| {
        may_exist.set(matches!(error, ClientError::Unknown(_)));
        create_failure(error.into_api())
    })
}

fn create_failure(error: ApiError) -> CommandFailure {
    CommandFailure::Api(match error.code {
        ErrorCode::TopicExists => error
            .reason("the existing topic does not belong to this run")
            .hint("run the command again, or use a different --topic-prefix"),
        ErrorCode::NotEnoughBrokers if error.hint.is_empty() => {
            error.hint("use a smaller --rf, or start more brokers")
        }
        _ => error,
    })
}

/// Deletes the topic and returns true on success. A failure is reported but does not affect the verdict.
pub(super) async fn remove(context: &CommandContext, client: &Client, name: &str) -> bool {
    let request = pb::DeleteTopicRequest { name: name.to_owned(), dry_run: false };
    match client.admin().delete_topic(context.log_request("Admin/DeleteTopic", request)).await {
        Ok(_) => true,
        // The run ended before the topic was created.
        Err(error) if error.code() == ErrorCode::UnknownTopic => true,
        Err(error) => {
            stderr_messages::note(&format!("failed to delete the topic: {}", error.into_api()));
            stderr_messages::note(&format!("next: {}", delete_command(name)));
            false
        }
    }
}

/// Returns the command that deletes the topic manually.
pub(super) fn delete_command(name: &str) -> String {
    format!("altair-cli topic delete {name} --yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unique_name_is_valid_and_starts_with_prefix() {
        let name = unique_name("mine").unwrap();
        assert!(name.starts_with("mine-20") && name.len() < 60, "{name}");
        assert!(name.ends_with(&format!("-{}", std::process::id())), "{name}");
        for invalid in ["a b", "__altair", "é"] {
            let Err(CommandFailure::Api(error)) = unique_name(invalid) else {
                panic!("expected {invalid} to be rejected")
            };
            assert_eq!(error.code, ErrorCode::InvalidTopicName);
        }
    }

    #[test]
    fn topic_exists_and_not_enough_brokers_errors_have_hints() {
        let hint_and_exit_code = |code| match create_failure(ApiError::new(code, "x")) {
            CommandFailure::Api(error) => {
                (error.next_step().to_owned(), crate::exit_codes::exit_code(error.code))
            }
            other => panic!("{other:?}"),
        };
        let (next, exit) = hint_and_exit_code(ErrorCode::TopicExists);
        assert!(next.contains("--topic-prefix") && exit == crate::exit_codes::CONFLICT, "{next}");
        let (next, exit) = hint_and_exit_code(ErrorCode::NotEnoughBrokers);
        assert!(next.contains("--rf") && exit == crate::exit_codes::CONFLICT, "{next}");
    }
}
