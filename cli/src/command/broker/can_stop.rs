//! `broker can-stop`: checks whether a broker can be stopped or erased.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wire::pb;

use super::args::CanStopArgs;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, UNHEALTHY};
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WAIT_NOTICE_INTERVAL: Duration = Duration::from_secs(10);
const LOST_DISK_HINT: &str =
    "If the disk has already failed, see \"Partitions with fewer than three replicas\" in docs/recovery.md.";

kind! {
    STOP_CHECK = "checks" [broker "BROKER" Number, safe "SAFE"] row(id: u32, check: &pb::CheckBrokerStopResponse)
    broker: "number", "broker ID" = id;
    safe: "boolean", "whether the broker can be stopped, or with --erase erased" = check.safe;
    permanent: "boolean", "true if waiting does not remove all reasons" = check.permanent;
    reasons: "array of string", "why the broker must keep running, or keep its data" = check.reasons;
}

pub(super) async fn run(context: &CommandContext, args: CanStopArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&STOP_CHECK)?;
    let (admin, CanStopArgs { id, erase, allow_downtime, wait }) = (context.client()?.admin(), args);
    let request = context
        .log_request("Admin/CheckBrokerStop", pb::CheckBrokerStopRequest { id, erase, allow_downtime });
    let (deadline, mut last_notice) = (Instant::now() + context.timeout(), Instant::now());
    let check = loop {
        let check = admin.check_broker_stop(request).await?;
        if check.safe || check.permanent || !wait || Instant::now() >= deadline {
            break check;
        }
        if last_notice.elapsed() >= WAIT_NOTICE_INTERVAL {
            stderr_messages::note(&format!("waiting: {}", check.reasons.join("; ")));
            last_notice = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    };
    let action = if erase { "erased" } else { "stopped" };
    let mut lines = vec![if check.safe {
        format!("yes: broker {id} can be {action}")
    } else {
        format!("no: broker {id} must not be {action} now")
    }];
    lines.extend(check.reasons.iter().map(|reason| format!("  {reason}")));
    if check.permanent {
        let alternative = if erase { "move them to other brokers" } else { "pass --allow-downtime" };
        lines.push(format!("Waiting does not help. Add replicas, or {alternative}."));
        lines.extend(erase.then(|| LOST_DISK_HINT.to_owned()));
    }
    context.out.show(CommandOutput::single(&STOP_CHECK, row(id, &check)).detail(lines.join("\n")))?;
    if check.safe { Ok(()) } else { Err(CommandFailure::Reported(UNHEALTHY)) }
}
