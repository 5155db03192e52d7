//! Suggests the equivalent command when a user types a command name from another broker.
//!
//! clap suggests commands only by spelling, which finds nothing for most of these names and suggests `ack`
//! for `nack`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

const NACK_TIP: &str = "to return a record, use 'queue fail' (retry after the backoff), 'queue release' (redeliver now) or \
    'queue reject' (dead-letter it)";

/// Each entry has the parent command (empty at the top level), the unknown subcommands, and the tip to show
/// for them.
const TIPS: &[(&str, &[&str], &str)] = &[
    (
        "",
        &["webhook", "webhooks", "subscription", "subscriptions", "push", "route"],
        "use 'sub', for example 'sub create' or 'sub list'",
    ),
    ("", &["consumer-group", "consumer-groups"], "use 'group', for example 'group list'"),
    ("", &["publish", "send"], "use 'produce'"),
    ("queue", &["nack", "nak", "unack", "noack", "no-ack", "requeue", "abandon"], NACK_TIP),
    ("queue", &["add"], "use 'queue create'"),
    ("queue", &["ls"], "use 'queue list'"),
    ("queue", &["show", "info"], "use 'queue describe'"),
    ("queue", &["alter"], "use 'queue update'"),
    ("queue", &["remove", "rm"], "use 'queue delete'"),
    ("queue", &["purge", "seek"], "use 'group seek'; '--to latest' skips all pending records"),
    ("queue", &["send", "publish", "produce"], "use 'produce' to write to the queue's topic"),
    ("queue", &["resend", "redeliver"], "use 'queue retry'"),
    ("sub", &["retry", "resend", "redeliver"], "use 'queue retry' with the subscription's name"),
    ("sub", &["jobs", "cancel"], "use 'queue jobs' or 'queue cancel' with the subscription's name"),
    ("topic", &["alter", "alter-config", "config", "edit", "add-partitions"], "use 'topic update'"),
    (
        "group",
        &["reset-offsets", "reset-offset", "reset"],
        "use 'group seek', for example 'group seek NAME --to earliest'",
    ),
    ("broker", &["decommission"], "use 'broker remove', or 'broker drain' to keep the broker in the cluster"),
    ("broker", &["recommission"], "use 'broker undrain'"),
];

/// Replaces the parser's suggestion for an unknown subcommand if there is a better one.
pub(crate) fn improve_suggestion(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    if let Some(tip) = find_tip(&error, args) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn find_tip(error: &clap::Error, args: &[OsString]) -> Option<&'static str> {
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let tree = <crate::args::Cli as clap::CommandFactory>::command();
    let preceding_args = args.iter().skip(1).filter_map(|arg| arg.to_str()).take_while(|arg| arg != unknown);
    let parent = preceding_args.filter(|arg| tree.find_subcommand(arg).is_some()).last().unwrap_or_default();
    // A typo is never corrected to `ack` alone, because an acknowledgement cannot be undone.
    let suggests_ack = matches!(
        error.get(ContextKind::SuggestedSubcommand),
        Some(ContextValue::Strings(similar)) if similar.iter().any(|name| name == "ack")
    );
    let entry = TIPS.iter().find(|(entry, names, _)| *entry == parent && names.contains(&unknown.as_str()));
    entry.map(|(.., tip)| *tip).or(suggests_ack.then_some(
        "'queue ack' completes a record permanently; 'queue fail', 'queue release' and 'queue reject' do not",
    ))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    fn error_text(line: &str) -> String {
        let args: Vec<OsString> =
            std::iter::once("altair-cli").chain(line.split(' ')).map(Into::into).collect();
        improve_suggestion(Cli::try_parse_from(&args).unwrap_err(), &args).to_string()
    }

    #[test]
    fn nack_points_to_the_commands_that_return_a_record() {
        for line in ["queue nack q x", "--addr a:1 queue -v nak q x", "queue nacks q x"] {
            let text = error_text(line);
            assert!(
                ["queue fail", "queue release", "queue reject"].iter().all(|tip| text.contains(tip)),
                "{text}"
            );
            assert!(!text.contains("similar subcommand"), "{text}");
        }
    }

    #[test]
    fn every_tip_is_shown_for_its_commands() {
        for (parent, names, tip) in TIPS {
            for name in *names {
                let text = error_text(format!("{parent} {name} x").trim());
                assert!(text.contains(tip), "{text}");
            }
        }
    }

    #[test]
    fn other_typos_keep_the_clap_suggestion() {
        assert!(error_text("topic craete x").contains("'create'"));
        assert!(!error_text("user send x").contains("produce"));
    }
}
