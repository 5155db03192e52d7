//! `queue ack`, `release`, `fail`, `reject` and `extend`: settle leased records.

use client::QueueAdmin;
use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::settlement::Outcome;

use super::args::Leases;
use crate::context::Context;
use crate::convert::{count_text, counted};
use crate::exit::Failure;
use crate::input::Records;
use crate::input::piece::{Content, Piece};
use crate::input::split::Splitter;
use crate::output::{Row, View, kind};

/// Maximum number of leases per `Settle` request.
const AT_ONCE: usize = 10_000;
/// Maximum number of rejected leases that are listed. All of them are counted.
const REFUSALS_MAX: usize = 1_000;
/// The argument that selects standard input.
const STDIN: &str = "-";

kind! {
    SETTLED = "settled" [group_id "GROUP", outcome "OUTCOME", accepted "LEASES" Count, refused "REFUSED" Count]
    group_id: "string", "queue ID";
    outcome: "string", "done, released, failed, rejected or extended";
    accepted: "number", "number of accepted leases; a range counts as one";
    refused: "number", "number of rejected leases";
    refusals: "array of object", "the first 1,000 rejected leases: lease, code, message";
}

pub(super) async fn run(context: &Context, args: &Leases, outcome: &Outcome) -> Result<(), Failure> {
    context.out.explained(&SETTLED)?;
    let queues = context.client()?.queues();
    let mut report = Report::default();
    let settle = Settle { context, queues, queue: &args.name, outcome };
    let given: Vec<String> = args.leases.iter().filter(|lease| *lease != STDIN).cloned().collect();
    let mut end = settle.all(given, &mut report).await;
    if end.is_ok() && args.leases.iter().any(|lease| lease == STDIN) {
        end = settle.stdin(&mut report).await;
    }
    // Settlements accepted before a failure remain in effect, so report them.
    if end.is_ok() || report.accepted + report.refused > 0 {
        context.out.show(View::one(&SETTLED, report.row(&args.name, outcome)))?;
    }
    end.and(report.outcome())
}

struct Settle<'a> {
    context: &'a Context,
    queues: QueueAdmin,
    queue: &'a str,
    outcome: &'a Outcome,
}

impl Settle<'_> {
    /// Settles leases from standard input as they arrive, because they could expire while waiting for more
    /// input.
    async fn stdin(&self, report: &mut Report) -> Result<(), Failure> {
        let lines = Splitter::new(b"\n".to_vec(), false);
        let mut lines = Records::open(None, Box::new(|source| lines.cut(source)))?;
        while let Some(pieces) = lines.next().await {
            let pieces = pieces.map_err(|fault| {
                let hint = "pass only the leases: altair-cli queue receive billing -o name";
                Failure::Api(fault.error.hint(hint))
            })?;
            // An invalid line ends the input, but the leases before it are still settled.
            let (mut leases, mut wrong) = (Vec::with_capacity(pieces.len()), Ok(()));
            for piece in &pieces {
                match lease(piece) {
                    Ok(lease) => leases.extend(lease),
                    Err(failure) => {
                        wrong = Err(failure);
                        break;
                    }
                }
            }
            self.all(leases, report).await?;
            wrong?;
        }
        Ok(())
    }

    async fn all(&self, leases: Vec<String>, report: &mut Report) -> Result<(), Failure> {
        for part in leases.chunks(AT_ONCE) {
            let settlement =
                |lease: &String| pb::Settlement { lease: lease.clone(), outcome: Some(self.outcome.clone()) };
            let settlements = part.iter().map(settlement).collect();
            let request = pb::SettleRequest { queue: self.queue.to_owned(), settlements };
            let answer = self.queues.settle(self.context.call("Queues/Settle", request)).await?;
            report.add(part, answer.refused);
        }
        Ok(())
    }
}

/// Parses one input line: either a plain lease or a JSON record with a `lease` field. Returns `None` for a
/// blank line.
fn lease(piece: &Piece) -> Result<Option<String>, Failure> {
    let wrong = || {
        Failure::usage(
            format!("line {} of the input does not contain a lease", piece.number),
            "each line must be a lease, or a JSON record with a lease field",
        )
    };
    let Content::Plain(line) = &piece.content else { return Err(wrong()) };
    let line = std::str::from_utf8(line).map_err(|_| wrong())?.trim();
    if !line.starts_with('{') {
        return Ok(Some(line.to_owned()).filter(|line| !line.is_empty()));
    }
    let record: Value = serde_json::from_str(line).map_err(|_| wrong())?;
    let lease = record.get("lease").and_then(Value::as_str).ok_or_else(wrong)?;
    Ok(Some(lease.to_owned()))
}

/// Counts accepted and rejected leases.
#[derive(Debug, Default)]
struct Report {
    accepted: u64,
    refused: u64,
    /// The first `MAX_LISTED_REJECTIONS` rejected leases, with their errors.
    refusals: Vec<(String, ApiError)>,
}

impl Report {
    fn add(&mut self, leases: &[String], refused: Vec<pb::SettleError>) {
        self.accepted += (leases.len() as u64).saturating_sub(refused.len() as u64);
        self.refused += refused.len() as u64;
        for refusal in refused {
            let lease = usize::try_from(refusal.at).ok().and_then(|at| leases.get(at));
            if self.refusals.len() < REFUSALS_MAX
                && let (Some(lease), Some(error)) = (lease, refusal.error)
            {
                self.refusals.push((lease.clone(), error.into()));
            }
        }
    }

    fn row(&self, queue: &str, outcome: &Outcome) -> Row {
        let refusal = |(lease, error): &(String, ApiError)| {
            let code = error.code.code();
            json!({ "lease": lease, "code": code, "message": error.message })
        };
        let json = json!({
            "group_id": queue, "outcome": word(outcome), "accepted": self.accepted, "refused": self.refused,
            "refusals": self.refusals.iter().map(refusal).collect::<Vec<_>>(),
        });
        Row::of(&SETTLED, json)
    }

    /// Returns the result of the command: an error based on the first rejection, if there was one.
    fn outcome(self) -> Result<(), Failure> {
        if self.refused == 0 {
            return Ok(());
        }
        let of = counted(self.accepted + self.refused, "lease");
        let Some((lease, error)) = self.refusals.into_iter().next() else {
            let message = format!("{} of {of} rejected", count_text(self.refused));
            return Err(Failure::new(ErrorCode::UnknownLease, message));
        };
        if self.accepted == 0 && self.refused == 1 {
            return Err(Failure::Api(error));
        }
        let message = format!("{} of {of} rejected, starting with {lease}", count_text(self.refused));
        let reason = if error.reason.is_empty() { error.message } else { error.reason };
        Err(Failure::Api(ApiError::new(error.code, message).reason(reason).hint(error.hint)))
    }
}

fn word(outcome: &Outcome) -> &'static str {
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
    fn a_line_is_a_lease_or_a_record_with_one() {
        let lease = |line: &'static str| {
            let content = Content::Plain(Bytes::from_static(line.as_bytes()));
            lease(&Piece { number: 3, content }).map_err(|_| ())
        };
        assert_eq!(lease("orders/3@4711:1f\r"), Ok(Some("orders/3@4711:1f".to_owned())));
        assert_eq!(lease(r#"{"value": "x", "lease": "a/0@1:2"}"#), Ok(Some("a/0@1:2".to_owned())));
        assert_eq!(lease("  "), Ok(None));
        for wrong in ["{}", "{", r#"{"lease": 1}"#] {
            assert_eq!(lease(wrong), Err(()), "{wrong}");
        }
    }

    #[test]
    fn the_first_refusal_says_how_the_command_ends() {
        let leases = ["a/0@1:2".to_owned(), "a/0@2:2".to_owned(), "a/0@3:2".to_owned()];
        let refusal = |at| pb::SettleError {
            at,
            error: Some(
                ApiError::new(ErrorCode::LeaseLost, "the lease is no longer valid")
                    .reason("the lease expired")
                    .into(),
            ),
        };
        let mut report = Report::default();
        report.add(&leases, Vec::new());
        assert!(Report::default().outcome().is_ok());
        report.add(&leases, vec![refusal(1), refusal(2)]);
        let row = report.row("billing", &Outcome::Done(true));
        assert_eq!(row.cells, ["billing", "done", "4", "2"]);
        assert_eq!(row.json["refusals"][0]["lease"], "a/0@2:2");
        let Err(Failure::Api(error)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!((error.code, error.reason.as_str()), (ErrorCode::LeaseLost, "the lease expired"));
        assert_eq!(error.message, "2 of 6 leases rejected, starting with a/0@2:2");
    }
}
