//! Suggests a follow-up command for an error. The error catalog provides the template, and the user's command
//! line provides the topic or group name.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::topic_name;

use crate::args::{Cli, Command};
use crate::command::backup::args::BackupCommand;
use crate::command::group::args::GroupSubcommand;
use crate::command::partition::args::PartitionCommand;
use crate::command::queue::args::QueueSubcommand;
use crate::command::sub::args::SubscriptionCommand;
use crate::command::topic::args::{TopicCommand, TopicUndeleteArgs};
use crate::value_syntax::parse_partition_name;

/// The parts of the user's command line that are needed to suggest a follow-up command.
#[derive(Debug, Clone, Default)]
pub(crate) struct ErrorHintContext {
    topics: Vec<String>,
    groups: Vec<String>,
    /// True if broker addresses were given on the command line or in the environment.
    has_address: bool,
    /// The command to suggest if the outcome is unknown. It shows whether the change took effect or, for a
    /// subscription, issues a new secret.
    unknown_outcome_command: Option<&'static str>,
    /// The permission that the command needs on its topic, in addition to `describe`.
    topic_permission: Option<&'static str>,
    /// The arguments of `topic undelete`, if that is the command.
    undelete: Option<TopicUndeleteArgs>,
    /// True if the command is `topic purge`.
    is_purge: bool,
    /// True if the command reads remote storage, to which the other backup commands do not apply.
    is_tiered_restore: bool,
}

impl ErrorHintContext {
    /// Extracts the context from a parsed command line.
    pub(crate) fn from_cli(cli: &Cli) -> Self {
        let command = &cli.command;
        let topics =
            match command {
                Command::Topic(TopicCommand::Create(args)) => args.names.clone(),
                Command::Topic(TopicCommand::Describe { names, .. } | TopicCommand::Delete { names, .. }) => {
                    names.clone()
                }
                Command::Topic(TopicCommand::Update(args)) => vec![args.name.clone()],
                Command::Topic(TopicCommand::Undelete(args)) => {
                    args.names.iter().chain(&args.new_name).cloned().collect()
                }
                Command::Partition(PartitionCommand::List { topic, .. }) => topic.iter().cloned().collect(),
                Command::Partition(PartitionCommand::TransferLeader { partition, .. }) => {
                    parse_partition_name(partition).into_iter().map(|(topic, _)| topic).collect()
                }
                Command::Partition(PartitionCommand::Recover { names, .. }) => {
                    names.iter().filter_map(|name| name.split('/').next()).map(str::to_owned).collect()
                }
                Command::Produce(args) => vec![args.topic.clone()],
                Command::Consume(args) => vec![args.topic.clone()],
                // The topic in these commands' errors is the dead-letter or log topic, which may need to be created.
                Command::Group(GroupSubcommand::Create(args))
                | Command::Queue(QueueSubcommand::Create(args)) => args.rules.dlq.iter().cloned().collect(),
                Command::Group(GroupSubcommand::Update(args))
                | Command::Queue(QueueSubcommand::Update(args)) => args.rules.dlq.iter().cloned().collect(),
                Command::Sub(SubscriptionCommand::Create(args)) => {
                    args.rules.dlq.iter().chain(&args.requests.log_topic).cloned().collect()
                }
                Command::Sub(SubscriptionCommand::Update(args)) => {
                    args.rules.dlq.iter().chain(&args.requests.log_topic).cloned().collect()
                }
                _ => Vec::new(),
            };
        let groups = match command {
            Command::Consume(args) => args.group.iter().cloned().collect(),
            Command::Group(GroupSubcommand::Create(args)) => vec![args.name.clone()],
            Command::Group(GroupSubcommand::Update(args)) => vec![args.name.clone()],
            Command::Queue(command) => queue_names(command),
            Command::Sub(command) => subscription_names(command),
            Command::Group(
                GroupSubcommand::Describe { names, .. }
                | GroupSubcommand::Lag { names, .. }
                | GroupSubcommand::Delete { names, .. }
                | GroupSubcommand::Pause { names }
                | GroupSubcommand::Resume { names },
            ) => names.clone(),
            Command::Group(GroupSubcommand::DeleteOffsets(args)) => vec![args.name.clone()],
            Command::Group(GroupSubcommand::Seek(args)) => vec![args.name.clone()],
            _ => Vec::new(),
        };
        let undelete = match command {
            Command::Topic(TopicCommand::Undelete(args)) => Some(args.clone()),
            _ => None,
        };
        let topic_permission = match command {
            Command::Produce(_) => Some("write"),
            Command::Consume(_) => Some("read"),
            _ => None,
        };
        Self {
            topics,
            groups,
            has_address: !cli.global.addr.is_empty(),
            unknown_outcome_command: unknown_outcome_command(command),
            topic_permission,
            undelete,
            is_purge: matches!(command, Command::Topic(TopicCommand::Purge(_))),
            is_tiered_restore: matches!(command, Command::Backup(BackupCommand::RestoreTiered(_))),
        }
    }

    /// Returns the command to suggest for an error, if there is one and all its placeholders can be filled
    /// in.
    pub(crate) fn command_for(&self, error: &ApiError) -> Option<String> {
        // The hint already contains a command. Hints from older brokers always do.
        if error.next_step().contains("altair-cli ") {
            return None;
        }
        if error.code == ErrorCode::ConnectionFailed && !self.has_address {
            return Some("altair dev".to_owned());
        }
        if error.code == ErrorCode::Denied {
            if let Some(acl) = error.reason.strip_prefix("denied by ACL ") {
                // A removal by ID lists the ACLs first, which this ACL denies.
                if error.message.ends_with("may not describe cluster") {
                    return Some("altair-cli acl remove --help".to_owned());
                }
                return Some(format!("altair-cli acl remove {}", shell_quote(acl.split_once(':')?.0)?));
            }
            return grant_command_for_denial(&error.message, self.topic_permission);
        }
        // The topic is unsuitable for dead letters, so creating it does not help.
        if error.code == ErrorCode::NoDeadLetterTopic && error.next_step().contains("another topic") {
            return None;
        }
        let unknown_outcome_command =
            self.unknown_outcome_command.filter(|_| error.code == ErrorCode::OutcomeUnknown);
        let template = unknown_outcome_command.or_else(|| error.code.command());
        let template = template.filter(|template| !(self.is_tiered_restore && template.contains(" backup ")));
        let mut command = self.undelete_command(error.code).or_else(|| template.map(str::to_owned))?;
        for (placeholder, names) in [("<topic>", &self.topics), ("<group>", &self.groups)] {
            if command.contains(placeholder) {
                command = command.replace(placeholder, &shell_quote(name_in_error(names, &error.message)?)?);
            }
        }
        Some(command)
    }
}

impl ErrorHintContext {
    /// Returns the command to suggest if `topic undelete` or `topic purge` fails with `code`.
    fn undelete_command(&self, code: ErrorCode) -> Option<String> {
        if code == ErrorCode::UnknownTopic && (self.is_purge || self.undelete.is_some()) {
            return Some("altair-cli topic list --deleted".to_owned());
        }
        let undelete = self.undelete.as_ref()?;
        match code {
            ErrorCode::TopicExists if undelete.new_name.is_none() => {
                let id = undelete.id.iter().filter_map(|id| shell_quote(id)).map(|id| format!(" --id {id}"));
                Some(format!("altair-cli topic undelete <topic> --as <topic>-old{}", id.collect::<String>()))
            }
            _ => None,
        }
    }
}

fn unknown_outcome_command(command: &Command) -> Option<&'static str> {
    match command {
        Command::Topic(
            TopicCommand::Create(_)
            | TopicCommand::Update(_)
            | TopicCommand::Delete { .. }
            | TopicCommand::Undelete(_),
        ) => Some("altair-cli topic list"),
        Command::Topic(TopicCommand::Purge(_)) => Some("altair-cli topic list --deleted"),
        Command::Sub(SubscriptionCommand::Create(_) | SubscriptionCommand::RotateSecret { .. }) => {
            Some("altair-cli sub rotate-secret <group>")
        }
        Command::Sub(_) => Some("altair-cli sub list"),
        Command::Group(_) => Some("altair-cli group list"),
        Command::Queue(
            QueueSubcommand::Create(_)
            | QueueSubcommand::Update(_)
            | QueueSubcommand::Delete { .. }
            | QueueSubcommand::Pause { .. }
            | QueueSubcommand::Resume { .. },
        ) => Some("altair-cli queue list"),
        Command::Queue(QueueSubcommand::Retry { .. } | QueueSubcommand::Cancel { .. }) => {
            Some("altair-cli queue jobs <group>")
        }
        _ => None,
    }
}

fn queue_names(command: &QueueSubcommand) -> Vec<String> {
    let name = match command {
        QueueSubcommand::List { .. } => return Vec::new(),
        QueueSubcommand::Describe { names, .. }
        | QueueSubcommand::Delete { names, .. }
        | QueueSubcommand::Pause { names }
        | QueueSubcommand::Resume { names } => return names.clone(),
        QueueSubcommand::Create(args) => &args.name,
        QueueSubcommand::Update(args) => &args.name,
        QueueSubcommand::Receive(args) => &args.name,
        QueueSubcommand::Jobs(args) => &args.name,
        QueueSubcommand::Retry { jobs, .. } | QueueSubcommand::Cancel { jobs, .. } => &jobs.name,
        QueueSubcommand::Ack { leases }
        | QueueSubcommand::Release { leases, .. }
        | QueueSubcommand::Fail { leases, .. }
        | QueueSubcommand::Reject { leases, .. }
        | QueueSubcommand::Extend { leases, .. } => &leases.name,
    };
    vec![name.clone()]
}

fn subscription_names(command: &SubscriptionCommand) -> Vec<String> {
    match command {
        SubscriptionCommand::Create(args) => vec![args.name.clone()],
        SubscriptionCommand::Update(args) => vec![args.name.clone()],
        SubscriptionCommand::Replay(args) => vec![args.name.clone()],
        SubscriptionCommand::Test { name } | SubscriptionCommand::RotateSecret { name, .. } => {
            vec![name.clone()]
        }
        SubscriptionCommand::Describe { names, .. }
        | SubscriptionCommand::Pause { names }
        | SubscriptionCommand::Resume { names }
        | SubscriptionCommand::Delete { names, .. } => names.clone(),
        SubscriptionCommand::List { .. } => Vec::new(),
    }
}

/// Returns the `acl add` command that grants `user` a permission on a resource.
pub(crate) fn grant_command(user: &str, permission: &str, kind: &str, name: &str) -> Option<String> {
    let resource = match name.split_once(['*', '>']) {
        _ if kind == "cluster" => String::new(),
        // ACLs do not support topic patterns, so use a wildcard or a prefix.
        Some(("", _)) if kind == "topic" => " '*'".to_owned(),
        Some((prefix, _)) if kind == "topic" => format!(" {} --prefix", shell_quote(prefix)?),
        _ => format!(" {}", shell_quote(name)?),
    };
    Some(
        [
            "altair-cli acl add",
            &format!("--principal {} --allow {permission} --{kind}{resource}", shell_quote(user)?),
        ]
        .join(" "),
    )
}

/// Parses a broker's denial message, such as `user "alice" may not read topic "orders"`, and returns the
/// command that grants the missing permission.
fn grant_command_for_denial(message: &str, topic_permission: Option<&str>) -> Option<String> {
    let (user, rest) = split_quoted(message.strip_prefix("user ")?)?;
    let (permission, resource) = rest.strip_prefix(" may not ")?.split_once(' ')?;
    let (kind, name) = resource.split_once(' ').unwrap_or((resource, "\"\""));
    let (name, trailing) = split_quoted(name)?;
    if !trailing.is_empty()
        || !kind.chars().chain(permission.chars()).all(|c| c.is_ascii_lowercase() || c == '-')
    {
        return None;
    }
    let permission =
        topic_permission.filter(|_| (permission, kind) == ("describe", "topic")).unwrap_or(permission);
    grant_command(user, permission, kind, name)
}

/// Splits off a leading quoted string and returns it with the rest. Returns `None` if it contains escapes.
fn split_quoted(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix('"')?.split_once('"').filter(|(inner, _)| !inner.contains('\\'))
}

/// Returns the name that the error refers to: the only one, or the first one that `message` quotes.
fn name_in_error<'n>(names: &'n [String], message: &str) -> Option<&'n str> {
    match names {
        [only] => Some(only),
        _ => names.iter().find(|name| message.contains(&format!("{name:?}"))).map(String::as_str),
    }
}

/// Quotes a name for a shell. Returns `None` if it looks like a flag or contains control characters.
pub(crate) fn shell_quote(name: &str) -> Option<String> {
    if name.starts_with('-') || name.chars().any(char::is_control) {
        return None;
    }
    let is_plain = topic_name::validate(name).is_ok();
    Some(if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn suggestion(line: &[&str], code: ErrorCode, message: &str) -> Option<String> {
        let cli = Cli::try_parse_from([&["altair-cli"], line].concat()).unwrap();
        ErrorHintContext::from_cli(&cli).command_for(&ApiError::new(code, message))
    }

    #[test]
    fn suggestion_uses_names_from_the_command_line() {
        for (line, code, command) in [
            (&["produce", "orders", "x"][..], ErrorCode::NoLeader, Some("altair-cli topic describe orders")),
            (
                &["partition", "transfer-leader", "orders/3"],
                ErrorCode::NoLeader,
                Some("altair-cli topic describe orders"),
            ),
            (&["topic", "describe", "a", "b"], ErrorCode::UnknownTopic, Some("altair-cli topic list")),
            (&["topic", "create", "a", "b"], ErrorCode::TopicExists, Some("altair-cli topic describe b")),
            (
                &["group", "delete", "it's"],
                ErrorCode::GroupNotEmpty,
                Some(r"altair-cli group describe 'it'\''s'"),
            ),
            (
                &["sub", "create", "a", "--topic", "a", "--url", "x", "--dlq", "b"],
                ErrorCode::NoDeadLetterTopic,
                Some("altair-cli topic create b"),
            ),
            (
                &["queue", "ack", "billing", "x"],
                ErrorCode::GroupModeDiffers,
                Some("altair-cli group describe billing"),
            ),
            (
                &["sub", "create", "shop", "--topic", "a", "--url", "x"],
                ErrorCode::OutcomeUnknown,
                Some("altair-cli sub rotate-secret shop"),
            ),
            (&["topic", "create", "a"], ErrorCode::OutcomeUnknown, Some("altair-cli topic list")),
            (
                &["topic", "undelete", "a", "b"],
                ErrorCode::TopicExists,
                Some("altair-cli topic undelete b --as b-old"),
            ),
            (
                &["topic", "undelete", "b", "--id", "7"],
                ErrorCode::TopicExists,
                Some("altair-cli topic undelete b --as b-old --id 7"),
            ),
            (
                &["topic", "undelete", "a", "--as", "b"],
                ErrorCode::TopicExists,
                Some("altair-cli topic describe b"),
            ),
            (&["topic", "undelete", "a"], ErrorCode::UnknownTopic, Some("altair-cli topic list --deleted")),
            (
                &["topic", "delete", "a", "b"],
                ErrorCode::TopicProtected,
                Some("altair-cli topic update b --unprotect"),
            ),
            (&["produce", "a", "x"], ErrorCode::OutcomeUnknown, None),
            (&["topic", "list"], ErrorCode::NoLeader, None),
            (&["topic", "list"], ErrorCode::InvalidRequest, None),
        ] {
            let suggestion = suggestion(line, code, "topic \"b\" already exists");
            assert_eq!(suggestion.as_deref(), command, "{line:?}");
        }
        assert_eq!(shell_quote("-g"), None);
    }

    #[test]
    fn denial_suggests_acl_add_command() {
        for (message, command) in [
            (
                r#"user "alice" may not read topic "orders""#,
                Some("altair-cli acl add --principal alice --allow read --topic orders"),
            ),
            (
                r#"user "alice" may not read topic "shop.*.eu""#,
                Some("altair-cli acl add --principal alice --allow read --topic shop. --prefix"),
            ),
            (
                r#"user "alice" may not read topic "*.>""#,
                Some("altair-cli acl add --principal alice --allow read --topic '*'"),
            ),
            (
                r#"user "O=shop" may not alter group "a b""#,
                Some("altair-cli acl add --principal 'O=shop' --allow alter --group 'a b'"),
            ),
            (
                r#"user "alice" may not describe cluster"#,
                Some("altair-cli acl add --principal alice --allow describe --cluster"),
            ),
            (r#"user "a\"b" may not read topic "orders""#, None),
            (r#"user "alice" may not read topic "orders" today"#, None),
            ("a message in an unknown format", None),
        ] {
            let suggestion = suggestion(&["topic", "list"], ErrorCode::Denied, message);
            assert_eq!(suggestion.as_deref(), command, "{message}");
            if let Some(command) = command.filter(|command| !command.contains('\'')) {
                Cli::try_parse_from(command.split(' ')).unwrap();
            }
        }
    }

    #[test]
    fn describe_denial_suggests_the_permission_that_the_command_needs() {
        let denial = r#"user "alice" may not describe topic "orders""#;
        for (line, permission) in [
            (&["produce", "orders", "x"][..], "write"),
            (&["consume", "orders"], "read"),
            (&["topic", "describe", "orders"], "describe"),
        ] {
            let command = format!("altair-cli acl add --principal alice --allow {permission} --topic orders");
            assert_eq!(suggestion(line, ErrorCode::Denied, denial), Some(command));
        }
    }

    #[test]
    fn unsuitable_dead_letter_topic_is_not_suggested_for_creation() {
        let hint_context = ErrorHintContext { topics: vec!["jobs".into()], ..ErrorHintContext::default() };
        let error = ApiError::new(ErrorCode::NoDeadLetterTopic, "the queue reads \"jobs\" itself");
        assert_eq!(hint_context.command_for(&error.hint("choose another topic")), None);
    }

    #[test]
    fn every_command_in_the_error_catalog_parses() {
        let (topics, groups) = (vec!["orders".into()], vec!["billing".into()]);
        let hint_context =
            ErrorHintContext { topics, groups, has_address: true, ..ErrorHintContext::default() };
        for code in ErrorCode::ALL.iter().filter(|code| code.command().is_some()) {
            let command = hint_context.command_for(&ApiError::new(*code, "x")).unwrap();
            Cli::try_parse_from(command.split(' ')).unwrap_or_else(|error| panic!("{code}: {error}"));
        }
    }
}
