//! The health of the cluster time.

use diagnostics::{Code, ConditionScope, HealthCondition, HealthLevel};
use engine::raft::{ClockUncertainty, ClusterTime, format_skew};
use serde_json::json;
use wire::ids::BrokerId;

use super::component_status::{ComponentHealth, format_timestamp};

pub(super) fn clock_health(time: &ClusterTime, local: BrokerId) -> ComponentHealth {
    let uncertainty = time.for_removal().err();
    let wait_secs = match uncertainty {
        Some(ClockUncertainty::UnconfirmedJump(remaining)) => remaining.as_secs(),
        _ => 0,
    };
    let skews = skew_problems(time, uncertainty, local).into_iter();
    ComponentHealth::new(
        json!({ "time": format_timestamp(time.now_ms()), "removal_waits_seconds": wait_secs }),
    )
    // A broker without an earlier time waits too, but has observed no jump.
    .report_if(wait_secs > 0 && time.has_trusted_time(), || jump_condition(time, wait_secs))
    .report(skews.map(|message| {
        HealthCondition::degraded(Code::WrongClock, message).with_scope(ConditionScope::Cluster)
    }))
}

fn jump_condition(time: &ClusterTime, wait_secs: u64) -> HealthCondition {
    let effect = format!(
        "time-based retention waits another {} min; if the clocks are wrong, correct them before then, or \
         records expire early",
        wait_secs.div_ceil(60)
    );
    if time.has_accepted_reading() {
        return HealthCondition::warning(Code::WrongClock, format!("the time jumped, so {effect}"));
    }
    // A downtime is the usual cause, and scripts that start a cluster wait until it is healthy.
    let message = format!("the time jumped while the broker was stopped, so {effect}");
    HealthCondition::new(Code::WrongClock, HealthLevel::Healthy, message).with_scope(ConditionScope::Local)
}

/// Returns one message for each clock skew problem in the cluster.
fn skew_problems(time: &ClusterTime, uncertainty: Option<ClockUncertainty>, local: BrokerId) -> Vec<String> {
    let mut skews = time.skewed_peers();
    match uncertainty {
        Some(ClockUncertainty::NoMajority) => {
            let reason = "the brokers' clocks disagree and no majority agrees on the time: time-based \
                          retention is suspended";
            return vec![reason.to_owned()];
        }
        Some(ClockUncertainty::LocalSkew(skew_ms)) => drop(skews.insert(local, skew_ms)),
        Some(ClockUncertainty::UnconfirmedJump(_)) | None => {}
    }
    let messages = skews.into_iter().map(|(broker, skew_ms)| {
        let skew = format_skew(skew_ms);
        format!(
            "the clock of broker {broker} is {skew} the other brokers: time-based retention is \
             suspended on that broker"
        )
    });
    messages.collect()
}
