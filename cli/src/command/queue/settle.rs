//! `queue ack`, `release`, `fail`, `reject` and `extend`: settle leased records.

use client::QueueAdmin;
use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::settlement::Outcome;

use super::args::SettleLeasesArgs;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::input::BackgroundInputReader;
use crate::input::delimiter_splitter::DelimiterSplitter;
use crate::input::input_record::{InputRecord, RecordContent};
use crate::output::{CommandOutput, Row, kind};
use crate::value_syntax::{format_count, pluralize};

/// Maximum number of leases per `Settle` request.
const MAX_LEASES_PER_REQUEST: usize = 10_000;
/// Maximum number of leases that the broker did not accept, for example because they had expired that are
/// listed. All of them are counted.
const MAX_LISTED_REJECTIONS: usize = 1_000;
/// The argument that selects standard input.
const STDIN: &str = "-";

kind! {
    SETTLED = "settled" [group_id "GROUP", outcome "OUTCOME", accepted "ACCEPTED" Count, refused "NOT ACCEPTED" Count]
    group_id: "string", "queue ID";
    outcome: "string", "done, released, failed, rejected or extended";
    accepted: "number", "number of accepted leases; a range counts as one";
    refused: "number", "number of leases that the broker did not accept, for example because they had expired";
    refusals: "array of object", "the first 1,000 leases that the broker did not accept: lease, code, message";
}

pub(super) async fn run(
    context: &CommandContext,
    args: &SettleLeasesArgs,
    outcome: &Outcome,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&SETTLED)?;
    let queues = context.client()?.queues();
    let mut report = SettledLeaseCounts::default();
    let settler = LeaseSettler { context, queues, queue: &args.name, outcome };
    let from_args: Vec<String> = args.leases.iter().filter(|lease| *lease != STDIN).cloned().collect();
    let mut result = settler.settle_all(from_args, &mut report).await;
    if result.is_ok() && args.leases.iter().any(|lease| lease == STDIN) {
        result = settler.settle_from_stdin(&mut report).await;
    }
    // Settlements accepted before a failure remain in effect, so report them.
    if result.is_ok() || report.accepted + report.rejected > 0 {
        context.out.show(CommandOutput::single(&SETTLED, report.row(&args.name, outcome)))?;
    }
    result.and(report.outcome())
}

struct LeaseSettler<'a> {
    context: &'a CommandContext,
    queues: QueueAdmin,
    queue: &'a str,
    outcome: &'a Outcome,
}

impl LeaseSettler<'_> {
    /// Settles leases from standard input as they arrive, because they could expire while waiting for more
    /// input.
    async fn settle_from_stdin(&self, report: &mut SettledLeaseCounts) -> Result<(), CommandFailure> {
        let lines = DelimiterSplitter::new(b"\n".to_vec(), false);
        let mut lines = BackgroundInputReader::open(None, Box::new(|source| lines.parse(source)))?;
        while let Some(raw_records) = lines.next().await {
            let raw_records = raw_records.map_err(|input_error| {
                let hint = "pass only the leases: altair-cli queue receive billing -o name";
                CommandFailure::Api(input_error.error.hint(hint))
            })?;
            // An invalid line ends the input, but the leases before it are still settled.
            let (mut leases, mut parse_result) = (Vec::with_capacity(raw_records.len()), Ok(()));
            for raw_record in &raw_records {
                match parse_lease(raw_record) {
                    Ok(lease) => leases.extend(lease),
                    Err(failure) => {
                        parse_result = Err(failure);
                        break;
                    }
                }
            }
            self.settle_all(leases, report).await?;
            parse_result?;
        }
        Ok(())
    }

    async fn settle_all(
        &self,
        leases: Vec<String>,
        report: &mut SettledLeaseCounts,
    ) -> Result<(), CommandFailure> {
        for chunk in leases.chunks(MAX_LEASES_PER_REQUEST) {
            let settlement =
                |lease: &String| pb::Settlement { lease: lease.clone(), outcome: Some(self.outcome.clone()) };
            let settlements = chunk.iter().map(settlement).collect();
            let request = pb::SettleRequest { queue: self.queue.to_owned(), settlements };
            let response = self.queues.settle(self.context.log_request("Queues/Settle", request)).await?;
            report.add(chunk, response.refused);
        }
        Ok(())
    }
}

/// Parses one input line: either a plain lease or a JSON record with a `lease` field. Returns `None` for a
/// blank line.
fn parse_lease(raw_record: &InputRecord) -> Result<Option<String>, CommandFailure> {
    let invalid_line = || {
        CommandFailure::usage(
            format!("line {} of the input does not contain a lease", raw_record.number),
            "each line must be a lease, or a JSON record with a lease field",
        )
    };
    let RecordContent::Raw(line) = &raw_record.content else { return Err(invalid_line()) };
    let line = std::str::from_utf8(line).map_err(|_| invalid_line())?.trim();
    if !line.starts_with('{') {
        return Ok(Some(line.to_owned()).filter(|line| !line.is_empty()));
    }
    let record: Value = serde_json::from_str(line).map_err(|_| invalid_line())?;
    let lease = record.get("lease").and_then(Value::as_str).ok_or_else(invalid_line)?;
    Ok(Some(lease.to_owned()))
}

/// Counts accepted and rejected leases.
#[derive(Debug, Default)]
struct SettledLeaseCounts {
    accepted: u64,
    rejected: u64,
    /// The first `MAX_LISTED_REJECTIONS` rejected leases, with their errors.
    rejections: Vec<(String, ApiError)>,
}

impl SettledLeaseCounts {
    fn add(&mut self, leases: &[String], rejected: Vec<pb::SettleError>) {
        self.accepted += (leases.len() as u64).saturating_sub(rejected.len() as u64);
        self.rejected += rejected.len() as u64;
        for rejection in rejected {
            let lease = usize::try_from(rejection.at).ok().and_then(|at| leases.get(at));
            if self.rejections.len() < MAX_LISTED_REJECTIONS
                && let (Some(lease), Some(error)) = (lease, rejection.error)
            {
                self.rejections.push((lease.clone(), error.into()));
            }
        }
    }

    fn row(&self, queue: &str, outcome: &Outcome) -> Row {
        let rejection = |(lease, error): &(String, ApiError)| {
            let code = error.code.code();
            json!({ "lease": lease, "code": code, "message": error.message })
        };
        let json = json!({
            "group_id": queue, "outcome": outcome_name(outcome), "accepted": self.accepted, "refused": self.rejected,
            "refusals": self.rejections.iter().map(rejection).collect::<Vec<_>>(),
        });
        Row::from_json(&SETTLED, json)
    }

    /// Returns the result of the command: an error based on the first rejection, if there was one.
    fn outcome(self) -> Result<(), CommandFailure> {
        if self.rejected == 0 {
            return Ok(());
        }
        let total = pluralize(self.accepted + self.rejected, "lease");
        let Some((lease, error)) = self.rejections.into_iter().next() else {
            let message = format!("{} of {total} rejected", format_count(self.rejected));
            return Err(CommandFailure::new(ErrorCode::UnknownLease, message));
        };
        if self.accepted == 0 && self.rejected == 1 {
            return Err(CommandFailure::Api(error));
        }
        let message = format!("{} of {total} rejected, starting with {lease}", format_count(self.rejected));
        let reason = if error.reason.is_empty() { error.message } else { error.reason };
        Err(CommandFailure::Api(ApiError::new(error.code, message).reason(reason).hint(error.hint)))
    }
}

fn outcome_name(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Done(_) => "done",
        Outcome::ReleaseAfterMs(_) => "released",
        Outcome::Failed(_) => "failed",
        Outcome::ExtendMs(_) => "extended",
        Outcome::Rejected(_) => "rejected",
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn input_line_is_a_plain_lease_or_a_json_record() {
        let lease = |line: &'static str| {
            let content = RecordContent::Raw(Bytes::from_static(line.as_bytes()));
            parse_lease(&InputRecord { number: 3, content }).map_err(|_| ())
        };
        assert_eq!(lease("orders/3@4711:1f\r"), Ok(Some("orders/3@4711:1f".to_owned())));
        assert_eq!(lease(r#"{"value": "x", "lease": "a/0@1:2"}"#), Ok(Some("a/0@1:2".to_owned())));
        assert_eq!(lease("  "), Ok(None));
        for invalid in ["{}", "{", r#"{"lease": 1}"#] {
            assert_eq!(lease(invalid), Err(()), "{invalid}");
        }
    }

    #[test]
    fn first_rejection_determines_the_error() {
        let leases = ["a/0@1:2".to_owned(), "a/0@2:2".to_owned(), "a/0@3:2".to_owned()];
        let rejection = |at| pb::SettleError {
            at,
            error: Some(
                ApiError::new(ErrorCode::LeaseLost, "the lease is no longer valid")
                    .reason("the lease expired")
                    .into(),
            ),
        };
        let mut report = SettledLeaseCounts::default();
        report.add(&leases, Vec::new());
        assert!(SettledLeaseCounts::default().outcome().is_ok());
        report.add(&leases, vec![rejection(1), rejection(2)]);
        let row = report.row("billing", &Outcome::Done(true));
        assert_eq!(row.cells, ["billing", "done", "4", "2"]);
        assert_eq!(row.json["refusals"][0]["lease"], "a/0@2:2");
        let Err(CommandFailure::Api(error)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!((error.code, error.reason.as_str()), (ErrorCode::LeaseLost, "the lease expired"));
        assert_eq!(error.message, "2 of 6 leases rejected, starting with a/0@2:2");
    }
}
