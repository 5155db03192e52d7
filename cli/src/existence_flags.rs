//! `--if-not-exists` and `--if-exists`. A command sends its request as usual, and the flag turns one specific
//! error into a note.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

const IF_NOT_EXISTS: &str = "if-not-exists";
const IF_EXISTS: &str = "if-exists";

/// Each command's noun, verb and flag, and the errors that the flag ignores. A command without errors is
/// idempotent anyway.
const COMMANDS: &[(&str, &str, &str, &[ErrorCode])] = &[
    ("acl", "add", IF_NOT_EXISTS, &[]),
    ("acl", "remove", IF_EXISTS, &[ErrorCode::UnknownUser]),
    ("backup", "create", IF_NOT_EXISTS, &[ErrorCode::Conflict]),
    ("broker", "remove", IF_EXISTS, &[ErrorCode::UnknownBroker]),
    ("cron", "create", IF_NOT_EXISTS, &[ErrorCode::CronExists]),
    ("cron", "delete", IF_EXISTS, &[ErrorCode::UnknownCron]),
    ("delayed", "cancel", IF_EXISTS, &[ErrorCode::UnknownSchedule]),
    ("group", "create", IF_NOT_EXISTS, &[ErrorCode::Conflict, ErrorCode::GroupModeDiffers]),
    ("group", "delete", IF_EXISTS, &[ErrorCode::UnknownGroup]),
    ("job", "cancel", IF_EXISTS, &[ErrorCode::UnknownJob]),
    ("mirror", "create", IF_NOT_EXISTS, &[ErrorCode::MirrorConflict]),
    ("mirror", "delete", IF_EXISTS, &[ErrorCode::UnknownMirror]),
    ("queue", "cancel", IF_EXISTS, &[ErrorCode::OffsetOutOfRange, ErrorCode::UnknownSchedule]),
    ("queue", "create", IF_NOT_EXISTS, &[ErrorCode::Conflict, ErrorCode::GroupModeDiffers]),
    ("queue", "delete", IF_EXISTS, &[ErrorCode::UnknownGroup]),
    ("quota", "delete", IF_EXISTS, &[ErrorCode::UnknownUser]),
    ("schema", "register", IF_NOT_EXISTS, &[]),
    ("schema", "delete", IF_EXISTS, &[ErrorCode::UnknownSchema]),
    ("sub", "create", IF_NOT_EXISTS, &[ErrorCode::GroupModeDiffers]),
    ("sub", "delete", IF_EXISTS, &[ErrorCode::UnknownGroup]),
    ("token", "create", IF_NOT_EXISTS, &[ErrorCode::UserExists]),
    ("token", "delete", IF_EXISTS, &[ErrorCode::UnknownUser]),
    ("topic", "create", IF_NOT_EXISTS, &[ErrorCode::TopicExists]),
    ("topic", "delete", IF_EXISTS, &[ErrorCode::UnknownTopic]),
    ("user", "create", IF_NOT_EXISTS, &[ErrorCode::UserExists]),
    ("user", "delete", IF_EXISTS, &[ErrorCode::UnknownUser]),
];

/// The flag on the command line, if any, and the errors that it ignores.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExistenceFlag(Option<(&'static str, &'static [ErrorCode])>);

impl ExistenceFlag {
    pub(crate) fn is_set(self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn ignores(self, error: &ApiError) -> bool {
        self.0.is_some_and(|(flag, codes)| {
            // Groups and mirrors report other conflicts with the same codes.
            codes.contains(&error.code) && (flag == IF_EXISTS || error.message.contains(" already exists"))
        })
    }
}

/// Adds the flags to the subcommands of a top-level command.
pub(crate) fn add_flags(parent: Command) -> Command {
    let noun = parent.get_name().to_owned();
    parent.mut_subcommands(|command| {
        let Some((flag, _)) = find(&noun, command.get_name()) else { return command };
        let help = match (flag, noun.as_str()) {
            (IF_EXISTS, _) => "Succeed if the resource does not exist",
            (_, "token") => "Do nothing if the user has an unexpired token with the same --note",
            (_, "backup") => {
                "Do nothing if the backup already has a restore point; not for scheduled backups"
            }
            (_, "acl" | "schema") => "Succeed if an identical one exists, which is also the default",
            _ => "Succeed if the name already exists; the settings are neither compared nor changed",
        };
        command
            .arg(Arg::new(flag).long(flag).action(ArgAction::SetTrue).help(help).help_heading(None::<&str>))
    })
}

fn find(noun: &str, verb: &str) -> Option<(&'static str, &'static [ErrorCode])> {
    COMMANDS.iter().find(|row| (row.0, row.1) == (noun, verb)).map(|&(_, _, flag, codes)| (flag, codes))
}

impl FromArgMatches for ExistenceFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.subcommand().and_then(|(noun, matches)| {
            let (verb, matches) = matches.subcommand()?;
            find(noun, verb).filter(|(flag, _)| matches.get_flag(flag))
        })))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flag| *self = flag)
    }
}

/// Declares no top-level argument, because the flags belong to the subcommands.
impl Args for ExistenceFlag {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
