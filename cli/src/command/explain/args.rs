//! Command-line arguments of `explain`.

use std::path::PathBuf;

use clap::Args;
use diagnostics::SubjectKind;

#[derive(Debug, Args)]
#[command(
    after_help = "Causes are listed by severity: first those that stop progress, then those that slow it down, then \
     risks. For lag, each cause shows the share of the lag that it accounts for. The exit code is 10 if a \
     cause was found, and 0 otherwise; -o json returns the causes as the ordered list \"causes\". \
     docs/explain.md describes every cause.\n\nExamples:\n  altair-cli explain\n  altair-cli explain group \
     billing\n  altair-cli explain partition orders/7\n  altair-cli explain group billing --facts \
     altair-bundle-20261120T021500Z.tar.gz"
)]
pub(crate) struct ExplainArgs {
    /// Resource type to diagnose: cluster, broker, topic, partition, group, queue or subscription
    #[arg(value_name = "KIND", default_value = "cluster", hide_default_value = true, value_parser = str::parse::<SubjectKind>)]
    pub(super) kind: SubjectKind,
    /// Resource name; omit it for the cluster
    #[arg(value_name = "NAME", required_if_eq_any = [
        ("kind", "broker"), ("kind", "topic"), ("kind", "partition"), ("kind", "group"), ("kind", "queue"), ("kind", "subscription")
    ])]
    pub(super) name: Option<String>,
    /// Diagnose offline from a `debug bundle` archive or its facts.json, without contacting a broker
    #[arg(long, value_name = "FILE")]
    pub(super) facts: Option<PathBuf>,
}
