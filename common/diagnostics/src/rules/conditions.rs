//! Turns health conditions into causes, so that a diagnosis never omits what the cluster status reports.

use super::outage;
use crate::cluster_snapshot::{Facts, topic_of};
use crate::{
    Cause, CauseImpact, Code, ConditionScope, DiagnosisSubject, HealthCondition, HealthLevel, SubjectKind,
};

/// The kinds of conditions that the single cause of an outage summarizes.
const OUTAGE_EFFECTS: [Code; 5] =
    [Code::NoMajority, Code::TooFewInSync, Code::NoQuorum, Code::BrokerDown, Code::UnderReplicated];

/// Returns a cause for each condition of the subject, unless a rule has `found` a more detailed one of its kind.
pub(super) fn remaining_causes(facts: &Facts, subject: &DiagnosisSubject, found: &[Cause]) -> Vec<Cause> {
    let has_outage =
        found.iter().any(|cause| outage::is_outage(cause) || cause.code == Code::BrokerDown.name());
    let is_explained = |condition: &HealthCondition| {
        // The rule for broken links runs last, and a broker behind such a link only looks down.
        condition.is(Code::LinkBroken)
            || condition.is(Code::BrokerDown) && facts.has_broken_link()
            || has_outage && OUTAGE_EFFECTS.iter().any(|code| condition.is(*code))
            || found.iter().any(|cause| cause.kind == condition.kind && (cause.impact <= impact(condition)))
    };
    let relevant = facts.conditions.iter().filter(|condition| concerns(facts, condition, subject));
    relevant.filter(|condition| !is_explained(condition)).map(to_cause).collect()
}

fn concerns(
    facts: &Facts,
    condition: &HealthCondition,
    DiagnosisSubject { kind, name }: &DiagnosisSubject,
) -> bool {
    let is_on_faulty_broker = |partition: &str| {
        let hosts = facts.partitions.get(partition).zip(condition.broker);
        (condition.is(Code::DiskFailing) || condition.is(Code::BrokerSlow))
            && hosts.is_some_and(|(found, id)| found.replicas.contains(&id))
    };
    let affects = |partition: &str| match condition.partition_name() {
        Some(affected) => affected == partition,
        None => condition.topic.as_deref() == Some(topic_of(partition)) || is_on_faulty_broker(partition),
    };
    let affects_topic = |topic: &String| {
        condition.topic.as_ref() == Some(topic)
            || facts.topic_partitions(topic).any(|(name, _)| affects(name))
    };
    match kind {
        SubjectKind::Cluster => true,
        SubjectKind::Broker => condition.broker.is_some_and(|id| id.to_string() == *name),
        SubjectKind::Topic => affects_topic(name),
        SubjectKind::Partition => affects(name),
        _ if condition.scope == ConditionScope::Warning => false,
        SubjectKind::Group | SubjectKind::Queue | SubjectKind::Subscription => {
            facts.groups.get(name).is_some_and(|group| group.partitions.keys().any(|name| affects(name)))
                || facts.queues.get(name).is_some_and(|queue| queue.topics.iter().any(affects_topic))
        }
    }
}

fn impact(condition: &HealthCondition) -> CauseImpact {
    if condition.level == HealthLevel::Unhealthy { CauseImpact::Stops } else { CauseImpact::Threatens }
}

fn to_cause(condition: &HealthCondition) -> Cause {
    let known = Code::ALL.iter().find(|code| condition.is(**code));
    let code = known.map_or(condition.kind.as_str(), |code| code.name());
    Cause { next: condition.remedy.clone(), ..Cause::from_name(code, impact(condition), condition.text()) }
}
