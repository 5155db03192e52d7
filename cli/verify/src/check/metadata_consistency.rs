//! Checks that topics do not change unexpectedly, and that each leader epoch has one leader.

use std::collections::BTreeMap;

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, TopicPartitionRef};
use crate::history::{CallOutcome, ObservedTopicMetadata, Op, Response};

/// Topic metadata observed so far. Each value is paired with the index of the call that reported it.
#[derive(Default)]
struct ObservedMetadata<'h> {
    /// Topic ID by topic name.
    ids: BTreeMap<&'h str, (&'h str, usize)>,
    /// Topic name by topic ID.
    names: BTreeMap<&'h str, (&'h str, usize)>,
    /// Partition count by topic and broker. If topics cannot grow, all brokers must agree and share the
    /// broker key 0. Otherwise the count is tracked per queried broker, and requests to an unspecified broker
    /// are not checked.
    partition_counts: BTreeMap<(&'h str, u32), (usize, usize)>,
    leaders: BTreeMap<(TopicPartitionRef<'h>, u32), (u32, usize)>,
}

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    let mut observed = ObservedMetadata::default();
    for (index, call) in context.history.calls.iter().enumerate() {
        let (Op::Metadata(request), CallOutcome::Ok(Response::Metadata(response))) =
            (&call.op, &call.outcome)
        else {
            continue;
        };
        for view in &response.topics {
            observed.check_topic_id(context, index, view);
            if !context.expectations.grows {
                observed.check_partition_count(context, index, view, 0);
            } else if request.broker != 0 {
                observed.check_partition_count(context, index, view, request.broker);
            }
            observed.check_leaders(context, index, view);
        }
    }
}

impl<'h> ObservedMetadata<'h> {
    fn check_topic_id(
        &mut self,
        context: &IndexedHistoryAndFindings<'h>,
        call: usize,
        view: &'h ObservedTopicMetadata,
    ) {
        let topic: &str = &view.topic;
        let (id, earlier_call) = *self.ids.entry(topic).or_insert((&view.id, call));
        if id != view.id {
            context.report(Anomaly::TopicChanged, &topic, || {
                format!(
                    "the topic ID is {} in {}, but was {id} in {}",
                    view.id,
                    context.describe_call(call),
                    context.describe_call(earlier_call)
                )
            });
        }
        let (name, earlier_call) = *self.names.entry(&view.id).or_insert((topic, call));
        if name != topic {
            context.report(Anomaly::TopicChanged, &topic, || {
                format!(
                    "the topic ID {} ({}) is also the ID of topic {name} ({})",
                    view.id,
                    context.describe_call(call),
                    context.describe_call(earlier_call)
                )
            });
        }
    }

    /// Checks the partition count. If topics cannot grow, it must never change. Otherwise the count reported
    /// by any one broker must never decrease.
    fn check_partition_count(
        &mut self,
        context: &IndexedHistoryAndFindings<'h>,
        call: usize,
        view: &'h ObservedTopicMetadata,
        broker: u32,
    ) {
        let topic: &str = &view.topic;
        let count = view.parts.len();
        let entry = self.partition_counts.entry((topic, broker)).or_insert((count, call));
        let (previous, earlier_call) = *entry;
        let ordered = context
            .call(earlier_call)
            .completed
            .is_some_and(|at| at.happens_before(context.call(call).invoked));
        if (broker == 0 && count != previous) || (count < previous && ordered) {
            context.report(Anomaly::TopicChanged, &topic, || {
                format!(
                    "the topic has {count} partitions in {}, but had {previous} in {}",
                    context.describe_call(call),
                    context.describe_call(earlier_call)
                )
            });
        }
        if count > previous {
            *entry = (count, call);
        }
    }

    fn check_leaders(
        &mut self,
        context: &IndexedHistoryAndFindings<'h>,
        call: usize,
        view: &'h ObservedTopicMetadata,
    ) {
        for (part, reported) in (0_u32..).zip(&view.parts) {
            let Some(leader) = reported.leader.filter(|_| reported.epoch > 0) else { continue };
            let partition_id = TopicPartitionRef { topic: &view.topic, part };
            let (previous, earlier_call) =
                *self.leaders.entry((partition_id, reported.epoch)).or_insert((leader, call));
            if previous != leader {
                context.report(Anomaly::TwoLeaders, &partition_id, || {
                    format!(
                        "leader epoch {} has broker {leader} as leader in {}, but broker {previous} in \
                             {}",
                        reported.epoch,
                        context.describe_call(call),
                        context.describe_call(earlier_call)
                    )
                });
            }
        }
    }
}
