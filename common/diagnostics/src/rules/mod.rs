//! The diagnostic rules, with one file per kind of subject. Each rule finds causes in the facts independently
//! of the others. Ranking happens later.

mod broken_links;
mod conditions;
mod findings;
mod key_index;
mod lagging_groups;
mod mirrors;
mod outage;
mod overdue_delayed_records;
mod partition_lag_causes;
mod queues;
mod rejected_clients;
mod saturated_volumes;
mod slow_requests;
mod tiered_storage;
mod transactions;
mod unhealthy_brokers;

use std::collections::BTreeSet;

use crate::cluster_snapshot::{Facts, topic_of};
use crate::{Cause, CauseImpact, Code, DiagnosisSubject, HealthCondition, SubjectKind};

pub(crate) use findings::RuleFindings;

/// When a specific subject is diagnosed, it counts as lagging once its oldest unconsumed record is this old,
/// in milliseconds.
const SUBJECT_LAG_THRESHOLD_MS: u64 = 10_000;
/// The lag threshold when the whole cluster is diagnosed, in milliseconds.
const CLUSTER_LAG_THRESHOLD_MS: u64 = 60_000;

pub(crate) fn evaluate(facts: &Facts, subject: &DiagnosisSubject) -> RuleFindings {
    let mut findings = apply_rules(facts, subject);
    findings.causes.extend(conditions::remaining_causes(facts, subject, &findings.causes));
    broken_links::add_causes(facts, subject, &mut findings);
    findings
}

fn apply_rules(facts: &Facts, subject: &DiagnosisSubject) -> RuleFindings {
    let name = subject.name.as_str();
    match subject.kind {
        SubjectKind::Cluster => diagnose_cluster(facts),
        SubjectKind::Broker => match name.parse() {
            Ok(id) => unhealthy_brokers::diagnose(facts, id),
            Err(_) => RuleFindings::default(),
        },
        SubjectKind::Topic => {
            let partitions: BTreeSet<&str> =
                facts.topic_partitions(name).map(|(name, _)| name.as_str()).collect();
            let mut findings = diagnose_topic(facts, name, &partitions);
            findings.causes.extend(tiered_storage::partition_causes(facts, &|other| topic_of(other) == name));
            findings.causes.extend(overdue_delayed_records::rejection_cause(facts, name));
            if facts.growth_suspended_topics.contains(name) {
                let line = "Automatic partition growth is suspended, because a keyed queue or an ordered \
                    subscription reads the topic.";
                findings.lines.push(line.to_owned());
            }
            findings
        }
        SubjectKind::Partition => {
            let mut findings = diagnose_topic(facts, topic_of(name), &BTreeSet::from([name]));
            findings.causes.extend(tiered_storage::partition_causes(facts, &|other| other == name));
            findings
        }
        SubjectKind::Group if !facts.groups.contains_key(name) => {
            queues::diagnose(facts, name, SUBJECT_LAG_THRESHOLD_MS)
        }
        SubjectKind::Group => lagging_groups::diagnose(facts, name, SUBJECT_LAG_THRESHOLD_MS),
        SubjectKind::Queue | SubjectKind::Subscription => {
            queues::diagnose(facts, name, SUBJECT_LAG_THRESHOLD_MS)
        }
    }
}

/// Returns the names of all subjects of the given kind that appear in the facts.
pub(crate) fn subject_names(facts: &Facts, kind: SubjectKind) -> Vec<String> {
    match kind {
        SubjectKind::Cluster => vec![String::new()],
        SubjectKind::Broker => facts.brokers.keys().map(u32::to_string).collect(),
        SubjectKind::Topic => {
            let mut topics: BTreeSet<&str> = facts.partitions.keys().map(|name| topic_of(name)).collect();
            topics.extend(facts.rejected_delayed.keys().map(String::as_str));
            topics.extend(facts.mirrored_topics.keys().map(String::as_str));
            topics.extend(facts.tiering_problems.keys().map(|name| topic_of(name)));
            topics.extend(facts.conditions.iter().filter_map(|condition| condition.topic.as_deref()));
            topics.into_iter().map(str::to_owned).collect()
        }
        SubjectKind::Partition => {
            let mut names: BTreeSet<String> =
                facts.partitions.keys().chain(facts.tiering_problems.keys()).cloned().collect();
            names.extend(facts.conditions.iter().filter_map(HealthCondition::partition_name));
            names.into_iter().collect()
        }
        SubjectKind::Group => facts.groups.keys().cloned().collect(),
        SubjectKind::Queue => facts.queues.keys().cloned().collect(),
        SubjectKind::Subscription => {
            let subscriptions = facts.queues.iter().filter(|(_, queue)| queue.endpoint.is_some());
            subscriptions.map(|(name, _)| name.clone()).collect()
        }
    }
}

fn diagnose_cluster(facts: &Facts) -> RuleFindings {
    let mut findings = outage::diagnose_cluster(facts)
        .merge(unhealthy_brokers::diagnose_all(facts))
        .merge(slow_requests::diagnose_all(facts));
    findings.causes.extend(tiered_storage::broker_cause(facts, &facts.brokers.keys().copied().collect()));
    findings.causes.extend(tiered_storage::quarantine_cause(facts));
    findings.causes.extend(outage::lagging_replica_cause(facts, &|_| true));
    findings.causes.extend(tiered_storage::shared_storage_cause(facts));
    // A cause that stops one group or queue only counts as slowing the cluster.
    let top_cause_of = |subject: String, subject_findings: RuleFindings| {
        // An outage is reported once for the whole cluster.
        let first = subject_findings
            .causes
            .into_iter()
            .filter(|cause| !outage::is_outage(cause))
            .min_by_key(|cause| cause.impact);
        first.map(|cause| {
            let impact = cause.impact.max(CauseImpact::Slows);
            cause.with_impact(impact).with_subject(subject)
        })
    };
    // Among causes of equal rank, those of groups with members come first.
    let mut groups = Vec::from_iter(&facts.groups);
    groups.sort_by_key(|(_, group)| group.members.is_empty());
    let groups = groups.into_iter().filter_map(|(name, _)| {
        top_cause_of(format!("group {name}"), lagging_groups::diagnose(facts, name, CLUSTER_LAG_THRESHOLD_MS))
    });
    let queues = facts.queues.iter().filter_map(|(name, queue)| {
        let kind = if queue.endpoint.is_some() { SubjectKind::Subscription } else { SubjectKind::Queue };
        top_cause_of(
            format!("{} {name}", kind.name()),
            queues::diagnose(facts, name, CLUSTER_LAG_THRESHOLD_MS),
        )
    });
    findings.causes.extend(tiered_storage::partition_causes(facts, &|_| true));
    findings.causes.extend(groups.chain(queues));
    let partitions = facts.partitions.keys().map(String::as_str);
    findings.causes.extend(transactions::causes(
        facts,
        partitions,
        CLUSTER_LAG_THRESHOLD_MS,
        CauseImpact::Slows,
    ));
    let overdue = facts
        .rejected_delayed
        .keys()
        .filter_map(|topic| overdue_delayed_records::rejection_cause(facts, topic));
    findings.causes.extend(overdue.map(|cause| cause.with_impact(CauseImpact::Slows)));
    let mirrors = mirrors::diagnose(facts, None, CLUSTER_LAG_THRESHOLD_MS);
    findings.lines.extend(mirrors.lines);
    findings.causes.extend(mirrors.causes.into_iter().map(|cause| cause.with_impact(CauseImpact::Slows)));
    let reported: BTreeSet<(String, String)> =
        findings.causes.iter().map(|cause| (cause.code.clone(), cause.text.clone())).collect();
    let client_causes = rejected_clients::all_causes(facts).into_iter().map(confine_to_client);
    findings
        .causes
        .extend(client_causes.filter(|cause| !reported.contains(&(cause.code.clone(), cause.text.clone()))));
    findings
}

/// Downgrades a rejection: it stops only the client that receives it, not the cluster or topic that others
/// use.
fn confine_to_client(cause: Cause) -> Cause {
    if cause.impact != CauseImpact::Stops {
        return cause;
    }
    cause.with_impact(CauseImpact::Threatens).effects(vec!["only this client is affected".to_owned()])
}

/// Diagnoses a topic, or some of its partitions.
fn diagnose_topic(facts: &Facts, name: &str, partitions: &BTreeSet<&str>) -> RuleFindings {
    let mut findings = outage::diagnose_partitions(facts, partitions)
        .merge(slow_requests::diagnose_partitions(facts, partitions))
        .merge(mirrors::diagnose(facts, Some(name), SUBJECT_LAG_THRESHOLD_MS));
    findings.causes.extend(mirrors::read_only_cause(facts, name));
    let rejections = rejected_clients::for_resources(facts, "topic", &BTreeSet::from([name])).into_iter();
    // The size limit is a setting of the topic, whereas a permission belongs to the client.
    let is_denial = |cause: &Cause| cause.code == Code::MissingRight.name();
    findings
        .causes
        .extend(rejections.map(|cause| if is_denial(&cause) { confine_to_client(cause) } else { cause }));
    findings.causes.extend(transactions::causes(
        facts,
        partitions.iter().copied(),
        SUBJECT_LAG_THRESHOLD_MS,
        CauseImpact::Slows,
    ));
    findings.causes.extend(outage::lagging_replica_cause(facts, &|name| partitions.contains(name)));
    findings.causes.extend(key_index::lag_cause(facts, partitions));
    findings.causes.extend(key_index::placement_cause(facts, partitions));
    // Include the problems of every broker that leads or hosts one of these partitions.
    let hosts: BTreeSet<u32> = partitions
        .iter()
        .filter_map(|name| facts.partitions.get(*name))
        .flat_map(|partition| partition.replicas.iter().copied().chain(partition.leader))
        .collect();
    if facts.tiered_topics.contains(name) {
        findings.causes.extend(tiered_storage::broker_cause(facts, &hosts));
    }
    findings.merge(unhealthy_brokers::diagnose_selected(facts, &hosts))
}
