//! Computes the rate and the latency of `acks=all` writes in a period of a history.

use std::ops::Range;

use serde::Serialize;
use verify::history::{AckLevel, CallOutcome, CallWithOutcome, Op};
use verify::report::percentile;

const NS_PER_MS: u64 = 1_000_000;

/// The rate and the latency of `acks=all` writes in one period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct WritePerformance {
    /// Records per second that were acknowledged in the period.
    pub acked_per_second: u64,
    /// The p99 latency of the sends that began in the period, even if they were acknowledged after it. `None` if
    /// none was acknowledged.
    pub ack_p99_ms: Option<u64>,
    /// Number of records that were sent in the period and never acknowledged.
    pub unacked: u64,
}

impl WritePerformance {
    pub(super) fn from_calls<'a>(
        calls: impl Iterator<Item = &'a CallWithOutcome>,
        period_ms: Range<u64>,
    ) -> Self {
        let (mut acked, mut unacked, mut latencies_ms) = (0_u64, 0_u64, Vec::new());
        let is_in_period = |time_ns: u64| period_ms.contains(&(time_ns / NS_PER_MS));
        for call in calls {
            let records = match &call.op {
                Op::Send(send) if send.acks == AckLevel::All => send.vals.len() as u64,
                _ => continue,
            };
            let ack = call.completed.filter(|_| matches!(call.outcome, CallOutcome::Ok(_)));
            if ack.is_some_and(|ack| is_in_period(ack.t)) {
                acked += records;
            }
            if is_in_period(call.invoked.t) {
                match ack {
                    Some(ack) => latencies_ms.push(ack.t.saturating_sub(call.invoked.t).div_ceil(NS_PER_MS)),
                    None => unacked += records,
                }
            }
        }
        latencies_ms.sort_unstable();
        Self {
            acked_per_second: acked * 1_000 / (period_ms.end - period_ms.start).max(1),
            ack_p99_ms: (!latencies_ms.is_empty()).then(|| percentile(&latencies_ms, 99)),
            unacked,
        }
    }
}

impl std::fmt::Display for WritePerformance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let p99 = self.ack_p99_ms.map_or_else(|| "unknown".to_owned(), |ms| format!("{ms} ms"));
        write!(f, "{} acked/s, p99 {p99}, {} unacked", self.acked_per_second, self.unacked)
    }
}

#[cfg(test)]
mod tests {
    use verify::history::{CallId, HistoryPosition, Response, SendCall, SendResponse};

    use super::*;

    /// Returns an acknowledged send of two records.
    fn send(acks: AckLevel, from_ms: u64, to_ms: u64) -> CallWithOutcome {
        let position = |ms: u64| HistoryPosition { t: ms * NS_PER_MS, file: 0, line: 1 };
        let call =
            SendCall { topic: "t".into(), part: 0, producer: 1, idem: true, acks, seq: 0, vals: vec![1, 2] };
        CallWithOutcome {
            id: CallId(1),
            worker: 1,
            op: Op::Send(call),
            invoked: position(from_ms),
            completed: Some(position(to_ms)),
            outcome: CallOutcome::Ok(Response::Send(SendResponse::default())),
        }
    }

    fn summarize(calls: &[CallWithOutcome]) -> String {
        WritePerformance::from_calls(calls.iter(), 1_000..3_000).to_string()
    }

    #[test]
    fn rate_counts_records_and_p99_ignores_the_slowest_percent() {
        let calls: Vec<_> = (1..=100).map(|ms| send(AckLevel::All, 1_000, 1_000 + ms)).collect();
        assert_eq!(summarize(&calls), "100 acked/s, p99 99 ms, 0 unacked");
    }

    #[test]
    fn rate_follows_the_ack_time_and_latency_follows_the_send_time() {
        assert_eq!(summarize(&[send(AckLevel::All, 0, 1_000)]), "1 acked/s, p99 unknown, 0 unacked");
        assert_eq!(summarize(&[send(AckLevel::All, 2_000, 9_000)]), "0 acked/s, p99 7000 ms, 0 unacked");
    }

    #[test]
    fn timeouts_and_weaker_acks_do_not_count_as_acknowledged() {
        let outcome = CallOutcome::Info("RequestTimedOut".to_owned());
        let timeout = CallWithOutcome { outcome, ..send(AckLevel::All, 1_000, 2_000) };
        let calls = [timeout, send(AckLevel::Leader, 1_000, 1_001)];
        assert_eq!(summarize(&calls), "0 acked/s, p99 unknown, 2 unacked");
    }
}
