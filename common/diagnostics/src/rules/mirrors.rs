//! Rules for mirrored topics, and for topics that a switchover has sealed.

use std::collections::BTreeMap;

use super::RuleFindings;
use crate::cluster_snapshot::{Facts, MirroredTopic};
use crate::format::{format_duration_ms, pluralize, shell_quote};
use crate::{Cause, Code};

const STATUS: &str = "altair-cli mirror status";
const RESUME: &str = "altair-cli mirror resume";

/// Diagnoses one mirrored topic, or all of them. Topics of a mirror that have the same problem share one cause.
pub(super) fn diagnose(facts: &Facts, topic: Option<&str>, lag_threshold_ms: u64) -> RuleFindings {
    let mut causes: BTreeMap<(&str, Code), (Cause, u64)> = BTreeMap::new();
    let mut lost_earlier = 0_u64;
    for (name, copy) in
        facts.mirrored_topics.iter().filter(|(name, _)| topic.is_none_or(|topic| topic == *name))
    {
        let mut problems = Vec::from_iter(copy_problem(name, copy, lag_threshold_ms));
        // The count is cumulative, so it is a problem only while the mirror is behind and may lose more.
        if problems.is_empty() {
            lost_earlier = lost_earlier.saturating_add(copy.lost);
        } else if copy.lost > 0 {
            let text = format!(
                "the source cluster deleted {} of {name} before the mirror copied them",
                pluralize(copy.lost, "record")
            );
            problems.push((Code::MirrorLostRecords, text, STATUS));
        }
        if copy.source_sealed {
            let text = format!(
                "neither cluster accepts writes to {name}: this cluster mirrors it, and the source topic is sealed"
            );
            problems.push((Code::MirrorSourceSealed, text, STATUS));
        }
        for (code, text, command) in problems {
            let next = format!("{command} {}", shell_quote(&copy.mirror));
            let cause =
                Cause::new(code, text).with_next_command(next).effects(recovery_steps(code, name, copy));
            causes.entry((&copy.mirror, code)).and_modify(|(_, others)| *others += 1).or_insert((cause, 0));
        }
    }
    let causes = causes.into_iter().map(|((mirror, _), (mut cause, others))| {
        let others =
            (others > 0).then(|| format!("the same applies to {}", pluralize(others, "other topic")));
        cause.effects.extend(others);
        if topic.is_some() { cause } else { cause.with_subject(format!("mirror {mirror}")) }
    });
    let lost = (lost_earlier > 0).then(|| {
        format!("{} expired in the source cluster before being mirrored.", pluralize(lost_earlier, "record"))
    });
    let sealed = facts.sealed_topics.first().filter(|_| topic.is_none()).map(|first| {
        let count = pluralize(facts.sealed_topics.len() as u64, "topic");
        format!("Mirroring has sealed {count} (read-only); see `explain topic {first}`.")
    });
    RuleFindings {
        lines: lost.into_iter().chain(sealed).collect(),
        causes: causes.collect(),
        ruled_out: Vec::new(),
    }
}

/// Returns the code, the description and the next command for a copy that is behind its source.
fn copy_problem(
    name: &str,
    copy: &MirroredTopic,
    lag_threshold_ms: u64,
) -> Option<(Code, String, &'static str)> {
    if let Some(reason) = &copy.stopped {
        return Some((Code::MirrorStopped, format!("copying of {name} has stopped: {reason}"), STATUS));
    }
    if copy.paused {
        return Some((
            Code::MirrorLagging,
            format!("{name} is not copied, because its mirror is paused"),
            RESUME,
        ));
    }
    if let Some(reason) = &copy.unreachable {
        return Some((Code::MirrorUnreachable, format!("{name} cannot be copied: {reason}"), STATUS));
    }
    let (records, time) = (pluralize(copy.lag, "record"), format_duration_ms(copy.lag_ms / 1_000 * 1_000));
    let text = format!("{name} is {records} and {time} behind the source cluster");
    (copy.lag_ms >= lag_threshold_ms).then_some((Code::MirrorLagging, text, STATUS))
}

/// Describes how to make a mirrored topic writable if its source may accept no writes either.
fn recovery_steps(code: Code, name: &str, copy: &MirroredTopic) -> Vec<String> {
    let mirror = shell_quote(&copy.mirror);
    let failover = format!("`altair-cli mirror failover {mirror}`");
    match code {
        Code::MirrorSourceSealed if copy.switching => {
            vec![format!("wait for the switchover, or run `altair-cli mirror switchover {mirror} --cancel`")]
        }
        Code::MirrorSourceSealed => vec![format!(
            "unless the topic was moved to a third cluster, run either {failover} in this cluster or \
             `mirror unseal --topic {name}` in the source cluster"
        )],
        Code::MirrorStopped | Code::MirrorUnreachable | Code::MirrorLagging
            if copy.stopped.is_some() || copy.unreachable.is_some() =>
        {
            vec![format!("a copy is read-only; if its source is lost, {failover} makes it writable")]
        }
        _ => Vec::new(),
    }
}

/// Returns the cause for a sealed or detached topic.
pub(super) fn read_only_cause(facts: &Facts, topic: &str) -> Option<Cause> {
    let unseal =
        format!("if no other cluster accepts its writes, run `altair-cli mirror unseal --topic {topic}`");
    if facts.detached_topics.contains(topic) {
        let text = format!("{topic} rejects writes, because it diverged from its source or left its mirror");
        return Some(Cause::new(Code::TopicDetached, text).effects(vec![unseal]));
    }
    let text = format!(
        "{topic} rejects writes, because a mirror switchover to another cluster sealed the topic (made the \
         topic read-only)"
    );
    let effect = "producers must connect to the cluster that the topic was moved to".to_owned();
    facts
        .sealed_topics
        .contains(topic)
        .then(|| Cause::new(Code::TopicSealed, text).effects(vec![effect, unseal]))
}
