//! The rule for broken links between running brokers, which come before the outages that they cause.

use super::findings::RuleFindings;
use super::outage;
use crate::cluster_snapshot::Facts;
use crate::{Cause, CauseImpact, Code, DiagnosisSubject, SubjectKind};

/// Adds the broken links if they concern the subject or can explain its `findings`.
pub(super) fn add_causes(facts: &Facts, subject: &DiagnosisSubject, findings: &mut RuleFindings) {
    let effects = findings
        .causes
        .iter()
        .filter(|cause| outage::is_outage(cause) || cause.code == Code::UnderReplicated.name());
    let has_broken_link =
        |id: &u32| facts.brokers.get(id).is_some_and(|broker| broker.has_broken_link == Some(true));
    let is_affected = match subject.kind {
        SubjectKind::Cluster => true,
        SubjectKind::Broker => subject.name.parse().is_ok_and(|id| has_broken_link(&id)),
        SubjectKind::Topic => {
            facts.topic_partitions(&subject.name).any(|(_, found)| found.replicas.iter().any(has_broken_link))
        }
        SubjectKind::Partition => facts
            .partitions
            .get(&subject.name)
            .is_some_and(|found| found.replicas.iter().any(has_broken_link)),
        SubjectKind::Group | SubjectKind::Queue | SubjectKind::Subscription => false,
    };
    if !is_affected && effects.count() == 0 {
        return;
    }
    // Clients that retry, lag or reconnect look like causes of their own, so the link takes the highest impact.
    let impact = findings.causes.iter().map(|cause| cause.impact).min().unwrap_or(CauseImpact::Threatens);
    let links = facts.conditions.iter().filter(|condition| condition.is(Code::LinkBroken));
    findings.causes.extend(links.map(|link| {
        Cause::new(Code::LinkBroken, link.text()).with_impact(impact).effects(vec![
            "until the firewall or route is repaired, one of the two may serve no clients".to_owned(),
        ])
    }));
}
