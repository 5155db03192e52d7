//! Checks that topics do not change unexpectedly, and that each leader epoch has one leader.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Place};
use super::findings::Anomaly;
use crate::history::{Answer, Op, Outcome, TopicView};

/// Topic metadata observed so far. Each value is paired with the index of the call that reported it.
#[derive(Default)]
struct Known<'h> {
    /// Topic ID by topic name.
    ids: BTreeMap<&'h str, (&'h str, usize)>,
    /// Topic name by topic ID.
    owners: BTreeMap<&'h str, (&'h str, usize)>,
    /// Partition count by topic and broker. If topics cannot grow, all brokers must agree and share the
    /// broker key 0. Otherwise the count is tracked per queried broker, and requests to an unspecified broker
    /// are not checked.
    counts: BTreeMap<(&'h str, u32), (usize, usize)>,
    leaders: BTreeMap<(Place<'h>, u32), (u32, usize)>,
}

pub(super) fn check(evidence: &Evidence<'_>) {
    let mut known = Known::default();
    for (index, call) in evidence.history.calls.iter().enumerate() {
        let (Op::Metadata(ask), Outcome::Ok(Answer::Metadata(answer))) = (&call.op, &call.outcome) else {
            continue;
        };
        for view in &answer.topics {
            known.identity(evidence, (index, view));
            if !evidence.expectations.grows {
                known.partitions(evidence, (index, view, 0));
            } else if ask.broker != 0 {
                known.partitions(evidence, (index, view, ask.broker));
            }
            known.leaders(evidence, (index, view));
        }
    }
}

impl<'h> Known<'h> {
    fn identity(&mut self, evidence: &Evidence<'h>, (call, view): (usize, &'h TopicView)) {
        let topic: &str = &view.topic;
        let (id, by) = *self.ids.entry(topic).or_insert((&view.id, call));
        if id != view.id {
            evidence.found(Anomaly::TopicChanged, &topic, || {
                format!(
                    "the topic ID is {} in {}, but was {id} in {}",
                    view.id,
                    evidence.tell(call),
                    evidence.tell(by)
                )
            });
        }
        let (owner, by) = *self.owners.entry(&view.id).or_insert((topic, call));
        if owner != topic {
            evidence.found(Anomaly::TopicChanged, &topic, || {
                format!(
                    "the topic ID {} ({}) is also the ID of topic {owner} ({})",
                    view.id,
                    evidence.tell(call),
                    evidence.tell(by)
                )
            });
        }
    }

    /// Checks the partition count. If topics cannot grow, it must never change. Otherwise the count reported
    /// by any one broker must never decrease.
    fn partitions(&mut self, evidence: &Evidence<'h>, (call, view, broker): (usize, &'h TopicView, u32)) {
        let topic: &str = &view.topic;
        let now = view.parts.len();
        let entry = self.counts.entry((topic, broker)).or_insert((now, call));
        let (before, by) = *entry;
        let ordered = evidence.call(by).completed.is_some_and(|at| at.before(evidence.call(call).invoked));
        if (broker == 0 && now != before) || (now < before && ordered) {
            evidence.found(Anomaly::TopicChanged, &topic, || {
                format!(
                    "the topic has {now} partitions in {}, but had {before} in {}",
                    evidence.tell(call),
                    evidence.tell(by)
                )
            });
        }
        if now > before {
            *entry = (now, call);
        }
    }

    fn leaders(&mut self, evidence: &Evidence<'h>, (call, view): (usize, &'h TopicView)) {
        for (part, told) in (0_u32..).zip(&view.parts) {
            let Some(leader) = told.leader.filter(|_| told.epoch > 0) else { continue };
            let place = Place { topic: &view.topic, part };
            let (before, by) = *self.leaders.entry((place, told.epoch)).or_insert((leader, call));
            if before != leader {
                evidence.found(Anomaly::TwoLeaders, &place, || {
                    format!(
                        "leader epoch {} has broker {leader} as leader in {}, but broker {before} in {}",
                        told.epoch,
                        evidence.tell(call),
                        evidence.tell(by)
                    )
                });
            }
        }
    }
}
