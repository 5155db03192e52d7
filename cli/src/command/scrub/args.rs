//! The flags of `cluster scrub`.

use clap::Args;
use wire::pb::OffsetSpan;

#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Verify only this topic
    #[arg(long)]
    pub topic: Option<String>,
    /// Verify only this partition of the topic
    #[arg(long, value_name = "N", requires = "topic")]
    pub partition: Option<u32>,
    /// Also download and verify the segments in remote storage
    #[arg(long)]
    pub remote: bool,
    /// Start nothing; show the known damage, the recent repairs, and when each topic was last verified
    #[arg(long, conflicts_with_all = ["partition", "remote", "skip_lost", "force", "trust_broker"])]
    pub status: bool,
    /// Give up those of these offsets that have no intact copy, so that consumers continue after them
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_span, requires = "partition")]
    pub skip_lost: Option<OffsetSpan>,
    /// Do not wait for an unavailable copy of the offsets of a damaged local segment
    #[arg(long, requires = "skip_lost")]
    pub force: bool,
    /// Where replicas differ, keep the records of this broker and quarantine the others
    #[arg(long, value_name = "BROKER", requires = "partition")]
    pub trust_broker: Option<u32>,
}

fn parse_span(text: &str) -> Result<OffsetSpan, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(OffsetSpan { first, last }),
        _ => Err("expected the first and the last offset, such as 1000-1999"),
    }
}
