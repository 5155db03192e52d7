//! The `topic` command: create, list, describe, update, compact, delete, undelete and purge.

pub(crate) mod args;
mod data_loss_confirmation;
mod output_format;
mod purge;
mod tiered_partitions;
mod undelete;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use serde_json::json;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::start_job_request::Order;
use wire::topic_label::Selector;

use self::args::{TopicCommand, TopicConfigArgs, TopicCreateArgs, TopicUpdateArgs};
use super::format_helpers::{check_item_error, topic_status, warn_if_stale};
use super::job;
use super::job::args::CommonJobFlags;
use crate::context::CommandContext;
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::stderr_messages;
use crate::value_syntax;
use output_format::{
    TOPICS, current_rows, labels_text, mark_read_only, matches_filter, partition_json, topic_row,
};

pub(crate) async fn run(context: &CommandContext, command: TopicCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&TOPICS)?;
    match command {
        TopicCommand::Create(args) => create(context, &args).await,
        TopicCommand::List { filter, labels, deleted: true, watch } => {
            context.watch(&watch, || undelete::list(context, filter.as_deref(), &labels)).await
        }
        TopicCommand::List { filter, labels, deleted: false, watch } => {
            context.watch(&watch, || list(context, filter.as_deref(), &labels)).await
        }
        TopicCommand::Describe { names, watch } => context.watch(&watch, || describe(context, &names)).await,
        TopicCommand::Update(args) => update(context, args).await,
        TopicCommand::Compact { names } => compact(context, &names).await,
        TopicCommand::Undelete(args) => undelete::undelete(context, &args).await,
        TopicCommand::Purge(args) => purge::purge(context, &args).await,
        TopicCommand::Delete { names, yes, dry_run } => delete(context, &names, yes, dry_run).await,
    }
}

/// Merges all flags into one map of topic settings. A dedicated flag overrides `--config`.
fn collect_settings(args: &TopicConfigArgs) -> Result<BTreeMap<String, String>, CommandFailure> {
    let mut all: BTreeMap<String, String> = args.config.iter().cloned().collect_map();
    let flags = [
        ("retention_ms", args.retention.clone()),
        ("retention_bytes", args.retention_bytes.clone()),
        ("min_insync_replicas", args.min_insync_replicas.map(|n| n.to_string())),
        ("cleanup_policy", args.cleanup.clone()),
    ];
    for (key, value) in flags {
        let Some(value) = value else { continue };
        let (key, value) =
            value_syntax::parse_topic_setting(&format!("{key}={value}")).map_err(|message| {
                CommandFailure::usage(message, "for example --retention 7d or --retention-bytes 10GiB")
            })?;
        all.insert(key, value);
    }
    all.extend(args.description.clone().map(|text| ("description".to_owned(), text)));
    Ok(all)
}

async fn create(context: &CommandContext, args: &TopicCreateArgs) -> Result<(), CommandFailure> {
    let config = collect_settings(&args.settings)?;
    for name in &args.names {
        wire::topic_name::validate(name)?;
    }
    let admin = context.client()?.admin();
    let create = async |name: &str| {
        let request = pb::CreateTopicRequest {
            name: name.to_owned(),
            // 0 selects the broker's default.
            partitions: args.partitions.unwrap_or(0),
            replication_factor: args.rf.unwrap_or(0),
            config: config.clone(),
            labels: args.labels.iter().cloned().collect_map(),
            protected: args.protect,
            dry_run: args.dry_run,
            wait_ms: if args.no_wait || args.dry_run { 0 } else { context.timeout_ms() },
        };
        let response = admin.create_topic(context.log_request("Admin/CreateTopic", request)).await?;
        stderr_messages::warn(&response.warnings);
        let topic =
            response.topic.unwrap_or_else(|| pb::TopicInfo { name: name.to_owned(), ..Default::default() });
        let mut row = topic_row(&topic);
        row.set_status(match (args.dry_run, args.no_wait) {
            (true, _) => "not created (dry run)".to_owned(),
            (_, true) => "created".to_owned(),
            _ if topic_status(&topic) == "ready" => format!("ready in {}ms", response.ready_ms),
            _ => topic_status(&topic),
        });
        row.add("ready_ms", json!(response.ready_ms));
        row.add("dry_run", json!(args.dry_run));
        row.add("warnings", json!(response.warnings));
        Ok(row)
    };
    let (rows, outcome) = context.for_each_name(&args.names, create).await;
    let Some(first) = rows.first().map(|row| row.name.clone()) else {
        return outcome.and_then(|()| context.show_empty(&TOPICS));
    };
    let next =
        format!("altair-cli produce {first} --key a hello   |   altair-cli consume {first} --from earliest");
    context.out.show(CommandOutput::list(&TOPICS, rows).suggest_next("created", args.dry_run, next))?;
    outcome
}

async fn compact(context: &CommandContext, names: &[String]) -> Result<(), CommandFailure> {
    let admin = context.client()?.admin();
    let compact = async |name: &str| {
        let request = pb::CompactTopicRequest { name: name.to_owned(), partitions: Vec::new() };
        let started =
            admin.compact_topic(context.log_request("Admin/CompactTopic", request)).await?.partitions;
        let request = pb::DescribeTopicsRequest { names: vec![name.to_owned()] };
        let response = admin.describe_topics(context.log_request("Admin/DescribeTopics", request)).await?;
        let topic = response.topics.into_iter().next().unwrap_or_default();
        let mut row = topic_row(&topic);
        row.set_status(match started {
            0 => "nothing new to compact".to_owned(),
            _ => format!("compacting {started} of {} partitions", topic.partitions.len()),
        });
        row.add("compacting_partitions", json!(started));
        Ok(row)
    };
    let (rows, outcome) = context.for_each_name(names, compact).await;
    context.out.show(CommandOutput::list(&TOPICS, rows))?;
    outcome
}

/// Returns one row per topic.
pub(super) async fn rows(context: &CommandContext) -> Result<Vec<Row>, CommandFailure> {
    let request = context.log_request("Admin/DescribeTopics", pb::DescribeTopicsRequest::default());
    let topics = context.client()?.admin().describe_topics(request).await?.topics;
    Ok(topics.iter().map(topic_row).collect())
}

async fn list(
    context: &CommandContext,
    filter: Option<&str>,
    labels: &[Selector],
) -> Result<(), CommandFailure> {
    let client = context.client()?;
    let request = context.log_request("Admin/DescribeTopics", pb::DescribeTopicsRequest::default());
    let response = client.admin().describe_topics(request).await?;
    warn_if_stale(response.stale_ms);
    let mut topics = response.topics;
    topics.retain(|topic| matches_filter(topic, filter, labels));
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    let mut rows = current_rows(context, &topics, response.stale_ms.is_some()).await;
    mark_read_only(context, &client, &mut rows).await;
    context.out.show(CommandOutput::list(&TOPICS, rows).note_if_empty(if labels.is_empty() {
        "no topics; next: altair-cli topic create orders --rf 3"
    } else {
        "no topic has this label; to see all labels: altair-cli topic list -o wide"
    }))
}

async fn describe(context: &CommandContext, names: &[String]) -> Result<(), CommandFailure> {
    let client = context.client()?;
    let request = pb::DescribeTopicsRequest { names: names.to_vec() };
    let topics =
        client.admin().describe_topics(context.log_request("Admin/DescribeTopics", request)).await?.topics;
    for topic in &topics {
        check_item_error(topic.error.clone())?;
    }
    if let Some(missing) = names.iter().find(|name| topics.iter().all(|topic| topic.name != **name)) {
        return Err(CommandFailure::new(
            ErrorCode::UnknownTopic,
            format!("topic {missing:?} does not exist"),
        ));
    }
    let human_readable = io::stdout().is_terminal();
    let mut rows: Vec<Row> = topics.iter().map(topic_row).collect();
    let read_only = mark_read_only(context, &client, &mut rows).await;
    let mut sections = Vec::new();
    for (topic, row) in topics.iter().zip(&mut rows) {
        sections.push(format_topic(
            topic,
            read_only.iter().find(|entry| entry.topic == topic.name),
            human_readable,
        ));
        sections.extend(tiered_partitions::describe(context, topic, row).await);
    }
    let text = sections.join("\n\n");
    context.out.show(CommandOutput::single_or_list(&TOPICS, rows).detail(text))
}

kind! {
    PARTITIONS = "partitions" [
        partition "PARTITION" Number, leader "LEADER" Number, leader_epoch "EPOCH" Number,
        preferred_leader "PREFERRED" Number, replicas "REPLICAS", isr "IN SYNC"
    ]
}

/// Formats the output of `topic describe`. Settings are shown with units if `human_readable` is set, and as
/// the broker's raw values for scripts otherwise.
fn format_topic(
    topic: &pb::TopicInfo,
    read_only: Option<&pb::ReadOnlyTopic>,
    human_readable: bool,
) -> String {
    let mut text = format!(
        "topic {}   {}\nid {}   {}   replication factor {}",
        topic.name,
        topic_status(topic),
        topic.topic_id,
        value_syntax::pluralize(topic.partitions.len() as u64, "partition"),
        topic.replication_factor
    );
    // Writing to a String cannot fail.
    if let Some(pb::ReadOnlyTopic { state, mirror, .. }) = read_only {
        let _ = write!(
            text,
            "\nread-only: {state}{}{mirror}",
            if mirror.is_empty() { "" } else { " by mirror " }
        );
    }
    if topic.protected {
        let _ = write!(text, "\nprotected: cannot be deleted or have its retention reduced");
    }
    if !topic.labels.is_empty() {
        let _ = write!(text, "\nlabels: {}", labels_text(topic));
    }
    for (key, value) in &topic.config {
        let origin = if topic.overridden.contains(key) { "" } else { not_overridden_note(key, value) };
        let display_value =
            if human_readable { value_syntax::format_setting(key, value) } else { value.clone() };
        let _ = write!(text, "\n  {key}: {display_value}{origin}");
    }
    let rows: Vec<Row> =
        topic.partitions.iter().map(|p| Row::from_json(&PARTITIONS, partition_json(p))).collect();
    let _ = write!(text, "\n\n{}", crate::output::render(&PARTITIONS, &rows, false));
    text
}

/// A tiering setting is listed as overridden only while it has an effect, so its value may not be the default.
fn not_overridden_note(key: &str, value: &str) -> &'static str {
    let is_tiering = key.starts_with("local_retention_") || key.starts_with("remote_log_");
    if is_tiering && !matches!(value, "-2" | "false") {
        " (no effect without tiered storage)"
    } else {
        " (default)"
    }
}

async fn update(context: &CommandContext, args: TopicUpdateArgs) -> Result<(), CommandFailure> {
    let set = collect_settings(&args.settings)?;
    let reset: Vec<String> = args.reset.iter().map(|key| value_syntax::normalize_setting_key(key)).collect();
    let replicas = args
        .replicas
        .map(|replication_factor| pb::SetReplicas { topic: args.name.clone(), replication_factor });
    let flags = CommonJobFlags { dry_run: args.dry_run, wait: args.wait };
    let protected = args.protect.then_some(true).or_else(|| args.unprotect.then_some(false));
    let (added, removed): (Vec<_>, Vec<_>) = args.labels.into_iter().partition(|(_, value)| value.is_some());
    let labels: BTreeMap<String, String> =
        added.into_iter().filter_map(|(key, value)| Some((key, value?))).collect_map();
    let remove_labels: Vec<String> = removed.into_iter().map(|(key, _)| key).collect();
    let changes_attributes = protected.is_some() || !labels.is_empty() || !remove_labels.is_empty();
    if set.is_empty() && reset.is_empty() && args.partitions.is_none() && !changes_attributes {
        let Some(replicas) = replicas else {
            return Err(CommandFailure::usage(
                "no changes specified",
                "use --partitions, --rf, --retention, --config, --reset, --label or --protect",
            ));
        };
        return set_replication_factor(context, replicas, flags).await;
    }
    let admin = context.client()?.admin();
    let request = pb::UpdateTopicRequest {
        name: args.name,
        partitions: args.partitions.unwrap_or(0),
        set,
        reset,
        dry_run: args.dry_run,
        labels,
        remove_labels,
        protected,
    };
    let confirmed = !args.yes && data_loss_confirmation::update(context, &request).await?;
    let response = admin.update_topic(context.log_request("Admin/UpdateTopic", request.clone())).await?;
    let new_warnings = response
        .warnings
        .iter()
        .filter(|warning| !(confirmed && data_loss_confirmation::is_data_loss(warning)));
    stderr_messages::warn(&new_warnings.cloned().collect::<Vec<_>>());
    let topic =
        response.topic.unwrap_or_else(|| pb::TopicInfo { name: request.name.clone(), ..Default::default() });
    let mut row = topic_row(&topic);
    let changed = request.set.keys().chain(&request.reset);
    let mut changed: Vec<String> =
        changed.filter_map(|key| format_changed_setting(&topic, key, request.set.get(key))).collect();
    if !request.labels.is_empty() || !request.remove_labels.is_empty() {
        changed.push(format!("labels are now {}", labels_text(&topic)));
    }
    changed.extend(request.protected.map(|_| {
        let state = if topic.protected { "protected" } else { "no longer protected" };
        format!("the topic is {state}")
    }));
    row.add("dry_run", json!(args.dry_run));
    row.add("warnings", json!(response.warnings));
    if args.dry_run {
        row.set_status("not changed (dry run)".to_owned());
    }
    let changed = changed.into_iter().filter(|_| !args.dry_run);
    let view = changed.fold(CommandOutput::single(&TOPICS, row), CommandOutput::note);
    context.out.show(view.note(format!("next: altair-cli topic describe {}", request.name)))?;
    match replicas {
        Some(replicas) => set_replication_factor(context, replicas, flags).await,
        None => Ok(()),
    }
}

fn format_changed_setting(topic: &pb::TopicInfo, key: &String, requested: Option<&String>) -> Option<String> {
    let reported = topic.config.get(key)?;
    // An older broker reports the default of a setting that it stores but does not apply yet.
    let value = requested.filter(|_| !topic.overridden.contains(key)).unwrap_or(reported);
    Some(format!("{key} is now {}", value_syntax::format_setting(key, value)))
}

/// Starts a job that changes the topic's replication factor.
async fn set_replication_factor(
    context: &CommandContext,
    replicas: pb::SetReplicas,
    flags: CommonJobFlags,
) -> Result<(), CommandFailure> {
    let started = job::start(context, Order::Replicas(replicas.clone()), flags).await;
    started.map_err(|failure| match failure {
        CommandFailure::Api(error) if error.code == ErrorCode::InvalidConfig => {
            hint_lower_min_insync(error, &replicas).into()
        }
        failure => failure,
    })
}

/// Adds a hint for a replication factor below `min_insync_replicas`: a single command that lowers both.
fn hint_lower_min_insync(error: ApiError, replicas: &pb::SetReplicas) -> ApiError {
    let (Some(topic), factor) = (shell_quote(&replicas.topic), replicas.replication_factor) else {
        return error;
    };
    error.hint(format!("altair-cli topic update {topic} --min-insync-replicas {factor} --rf {factor}"))
}

async fn delete(
    context: &CommandContext,
    names: &[String],
    yes: bool,
    dry_run: bool,
) -> Result<(), CommandFailure> {
    if dry_run {
        data_loss_confirmation::warn_about_crons(context, names).await;
    } else {
        data_loss_confirmation::delete(context, names, yes).await?;
    }
    let admin = context.client()?.admin();
    let delete = async |name: &str| {
        let request = pb::DeleteTopicRequest { name: name.to_owned(), dry_run };
        let response = admin.delete_topic(context.log_request("Admin/DeleteTopic", request)).await?;
        let status = if dry_run { "would be deleted" } else { "deleted" };
        let json = json!({
            "name": name, "topic_id": response.topic_id, "status": status, "deleted": !dry_run, "dry_run": dry_run,
            "removed_after_ms": response.removed_after_ms,
        });
        Ok((Row::from_json(&TOPICS, json), response.removed_after_ms))
    };
    let (deleted, outcome) = context.for_each_name(names, delete).await;
    if deleted.is_empty() {
        return outcome.and_then(|()| context.show_empty(&TOPICS));
    }
    let purged = deleted.iter().filter(|(_, wait)| *wait == 0);
    let mut notes: Vec<String> =
        purged.map(|(row, _)| data_loss_confirmation::no_undo_warning(&row.name)).collect();
    if let Some((row, wait)) = deleted.iter().find(|(_, wait)| *wait > 0 && !dry_run) {
        notes.extend([disk_reclaim_note(*wait), format!("undo: altair-cli topic undelete {}", row.name)]);
    }
    let view = CommandOutput::list(&TOPICS, deleted.into_iter().map(|(row, _)| row).collect());
    context.out.show(notes.into_iter().fold(view, CommandOutput::note))?;
    outcome
}

/// Formats the note that says when the disk space of deleted topics is reclaimed.
fn disk_reclaim_note(wait_ms: u64) -> String {
    let wait = humantime::format_duration(Duration::from_millis(wait_ms));
    format!(
        "disk space is reclaimed in {wait}, or sooner if a disk is nearly full or new topics need the replicas"
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn dedicated_flags_override_config_flag() {
        let args = TopicConfigArgs {
            retention: Some("7d".into()),
            retention_bytes: Some("none".into()),
            min_insync_replicas: Some(2),
            cleanup: Some("compact".into()),
            description: Some("-1".into()),
            config: vec![("retention_ms".into(), "5".into()), ("segment_bytes".into(), "9".into())],
        };
        let all = collect_settings(&args).unwrap();
        assert_eq!(all["retention_ms"], "604800000");
        assert_eq!(all["retention_bytes"], "none");
        assert_eq!((all["min_insync_replicas"].as_str(), all["cleanup_policy"].as_str()), ("2", "compact"));
        assert_eq!(all["segment_bytes"], "9");
        assert_eq!(all["description"], "-1", "a description is not parsed as a number");
    }

    #[test]
    fn cleanup_flag_accepts_every_policy() {
        for command in ["create", "update"] {
            for policy in ["delete", "compact", "compact,delete", "none"] {
                crate::args::Cli::try_parse_from(["altair-cli", "topic", command, "t", "--cleanup", policy])
                    .unwrap();
            }
        }
    }

    #[test]
    fn describe_shows_settings_and_partitions() {
        let topic = pb::TopicInfo {
            name: "orders".into(),
            topic_id: "id".into(),
            replication_factor: 3,
            partitions: vec![pb::PartitionInfo {
                leader_epoch: 4,
                preferred_leader: 1,
                replicas: vec![1, 2, 3],
                isr: vec![2, 3],
                ..Default::default()
            }],
            config: [("retention_ms".to_owned(), "1000".to_owned())].into(),
            labels: [("team".to_owned(), "shop".to_owned()), ("env".to_owned(), "a b".to_owned())].into(),
            protected: true,
            ..Default::default()
        };
        assert_eq!(topic_row(&topic).cells.len(), TOPICS.columns.len());
        assert!(format_topic(&topic, None, false).contains("retention_ms: 1000 (default)"));
        let text = format_topic(&topic, None, true);
        assert!(text.contains("\nprotected") && text.contains("\nlabels: env=a b, team=shop\n"), "{text}");
        assert!(text.starts_with("topic orders   1 without leader\n"), "{text}");
        assert!(text.contains("retention_ms: 1s (default)"), "{text}");
        assert!(text.ends_with("        0       -      4          1  1,2,3     2,3"), "{text}");
    }

    #[test]
    fn hint_lowers_min_insync_and_replication_factor_together() {
        let replicas = pb::SetReplicas { topic: "payments".into(), replication_factor: 1 };
        let error = hint_lower_min_insync(ApiError::new(ErrorCode::InvalidConfig, "no"), &replicas);
        let argv = ["altair-cli", "topic", "update", "payments", "--min-insync-replicas", "1", "--rf", "1"];
        assert_eq!(error.hint, argv.join(" "));
        crate::args::Cli::try_parse_from(argv).unwrap();
    }
}
