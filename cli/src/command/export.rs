//! The `export` command: prints the cluster's resources as a resource file.

use std::io::{self, Write as _};

use resources::ClusterExport;
use serde_json::{Value, json};

use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{OutputFormat, kind};
use crate::stderr_messages;
use crate::terminal_escaping::escape_json;
use crate::value_syntax::format_setting;
use crate::yaml_output::to_yaml;

/// The keys that identify an entry, in the order in which they are printed.
const NAME_KEYS: [&str; 6] = ["name", "principal", "subject", "user", "client", "topic"];

kind! {
    RESOURCES = "resources" []
    topics: "array", "topics, without internal ones";
    queues: "array", "work queues";
    subscriptions: "array", "webhooks and routes, without signing secrets and header values";
    crons: "array", "cron schedules";
    schemas: "array", "the versions of each subject, oldest first";
    users: "array", "users, without passwords";
    acls: "array", "ACLs, without the built-in ones";
    quotas: "array", "quotas";
}

pub(crate) async fn run(context: &CommandContext) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&RESOURCES)?;
    let ClusterExport { mut document, warnings } = ClusterExport::read(&context.client()?).await?;
    for topic in document.get_mut("topics").and_then(Value::as_array_mut).into_iter().flatten() {
        for (key, value) in topic.get_mut("config").and_then(Value::as_object_mut).into_iter().flatten() {
            *value = format_file_setting(key, value.as_str().unwrap_or_default()).into();
        }
    }
    let text = match context.chosen_format() {
        Some(OutputFormat::Json) => format!("{document:#}"),
        Some(OutputFormat::Ndjson) => document.to_string(),
        Some(OutputFormat::Name | OutputFormat::Value) => {
            return Err(CommandFailure::usage("export prints a resource file", "use -o yaml or -o json"));
        }
        _ => format_yaml(&document),
    };
    stderr_messages::warn(&warnings);
    // YAML forbids unescaped control characters, so they are escaped in files too.
    Ok(writeln!(io::stdout().lock(), "{}", escape_json(&text))?)
}

/// Small numbers get no unit, because the values that only Kafka clients may set are valid only as plain numbers.
fn format_file_setting(key: &str, value: &str) -> String {
    let is_small = value.parse::<u64>().is_ok_and(|number| number < 1024);
    if is_small { value.to_owned() } else { format_setting(key, value) }
}

/// Formats the lists in the order of the manual, and starts each entry with its name.
fn format_yaml(document: &Value) -> String {
    let mut lines = Vec::new();
    for (list, ..) in RESOURCES.fields {
        let Some(entries) = document[*list].as_array() else { continue };
        lines.push(format!("{list}:"));
        for entry in entries.iter().filter_map(Value::as_object) {
            let mut fields: Vec<_> = entry.iter().collect();
            fields.sort_by_key(|(key, _)| {
                NAME_KEYS.iter().position(|name| *name == key.as_str()).unwrap_or(usize::MAX)
            });
            let text: String =
                fields.into_iter().map(|(key, value)| to_yaml(&json!({ key: value }))).collect();
            lines.push(format!("  - {}", text.trim_end().replace('\n', "\n    ")));
        }
    }
    if lines.is_empty() { "{}".to_owned() } else { lines.join("\n") }
}

#[cfg(test)]
mod tests {
    use super::format_file_setting;

    #[test]
    fn values_below_the_minimum_have_no_unit() {
        for (key, value) in [("retention_ms", "0"), ("retention_bytes", "0"), ("max_batch_bytes", "1023")] {
            assert_eq!(format_file_setting(key, value), value);
        }
        assert_eq!(format_file_setting("retention_ms", "2592000000"), "30d");
    }
}
