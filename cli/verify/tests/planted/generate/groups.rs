//! The model's consumer group, whose members join, leave and crash, and whose partitions are always
//! reassigned correctly.

use std::collections::BTreeMap;
use std::sync::Arc;

use verify::history::*;

use super::{ClusterModel, Group, Member, log_index};

impl ClusterModel {
    pub(super) fn new_group(&mut self) -> Group {
        let members = (0..2 + u32::try_from(self.rng.below(2)).unwrap()).map(|n| 51 + n);
        let members = members.map(|worker| {
            self.next_producer += 1;
            Member { worker, consumer: self.next_producer, positions: BTreeMap::new() }
        });
        Group { name: "g".into(), epoch: 0, members: members.collect(), committed: BTreeMap::new() }
    }

    pub(super) fn group_step(&mut self, group: &mut Group) {
        match self.rng.below(10) {
            0..3 => {
                let partition_index = self.rng.index(self.partitions.len());
                let new_owner = self.rng.index(group.members.len());
                self.reassign(group, partition_index, new_owner);
            }
            3..7 => {
                let member = self.rng.index(group.members.len());
                self.group_poll(group, member, 8);
            }
            7..9 => {
                let member = self.rng.index(group.members.len());
                self.group_commit(group, member);
            }
            _ => self.crash_member(group),
        }
    }

    /// Assigns a partition to a member after its current owner has released it.
    fn reassign(&mut self, group: &mut Group, partition_index: usize, new_owner: usize) {
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let name = group.name.clone();
        for member in &mut group.members {
            if member.positions.remove(&partition_index).is_some() {
                let (group, topic) = (name.clone(), topic.clone());
                let op = Op::Release(Release { consumer: member.consumer, group, topic, part });
                let recorder = self.recorder(member.worker);
                let call = recorder.invoke(member.worker, op);
                recorder.ok(call, Response::Release);
            }
        }
        self.advance_clock();
        group.epoch += 1;
        let from = group.committed.get(&partition_index).copied();
        let member = &mut group.members[new_owner];
        member.positions.insert(partition_index, from.unwrap_or(0));
        let (consumer, since) = (member.consumer, group.epoch);
        let op = Op::Assign(Assign { consumer, group: name, topic, part, since, from });
        let recorder = self.recorder(member.worker);
        let call = recorder.invoke(member.worker, op);
        recorder.ok(call, Response::Assign);
    }

    fn group_poll(&mut self, group: &mut Group, member: usize, max_records: u64) {
        let member = &mut group.members[member];
        let mut parts = Vec::new();
        for (partition_index, next) in &mut member.positions {
            let partition = &self.partitions[*partition_index];
            let from = (*next).max(partition.start);
            let until = partition.end().min(from + self.rng.below(max_records));
            let recs = (from..until).map(|offset| (offset, partition.log[log_index(offset)].value)).collect();
            *next = until.max(from);
            let (topic, part) = self.topic_partitions[*partition_index].clone();
            parts.push(PolledPartition { topic, part, recs, hw: None, start: Some(partition.start) });
        }
        let (worker, consumer) = (member.worker, member.consumer);
        let recorder = self.recorder(worker);
        let call = recorder.invoke(worker, Op::Poll(Poll { consumer }));
        recorder.ok(call, Response::Poll(PollResponse { parts }));
    }

    fn group_commit(&mut self, group: &mut Group, member: usize) {
        let member = &group.members[member];
        if member.positions.is_empty() {
            return;
        }
        let parts = member.positions.iter().map(|(partition_index, next)| {
            let (topic, part) = self.topic_partitions[*partition_index].clone();
            PartitionCommit { topic, part, off: *next }
        });
        let op = Op::Commit(Commit {
            consumer: member.consumer,
            group: group.name.clone(),
            parts: parts.collect(),
        });
        let (worker, positions) = (member.worker, member.positions.clone());
        let (is_applied, has_response) = (self.rng.chance(90), self.rng.chance(90));
        if is_applied {
            for (partition_index, next) in positions {
                let committed = group.committed.entry(partition_index).or_insert(0);
                *committed = next.max(*committed);
            }
        }
        let recorder = self.recorder(worker);
        let call = recorder.invoke(worker, op);
        match (is_applied, has_response) {
            (true, true) => recorder.ok(call, Response::Commit),
            (false, true) => recorder.fail(call, "NotCoordinator"),
            (_, false) => recorder.info(call, "RequestTimedOut"),
        }
    }

    /// Crashes a member and replaces it with a new one, then reassigns its partitions as if its session had
    /// expired.
    fn crash_member(&mut self, group: &mut Group) {
        let index = self.rng.index(group.members.len());
        self.next_producer += 1;
        let (worker, consumer) = (group.members[index].worker, self.next_producer);
        let crashed = std::mem::replace(
            &mut group.members[index],
            Member { worker, consumer, positions: BTreeMap::new() },
        );
        for partition_index in crashed.positions.into_keys() {
            let new_owner = self.rng.index(group.members.len());
            self.reassign(group, partition_index, new_owner);
        }
    }

    /// A final member consumes and commits all remaining records.
    pub(super) fn drain_group(&mut self, group: &mut Group) {
        self.advance_clock();
        let (worker, topics) = (group.members[0].worker, self.topics());
        let drain = Op::Drain(Drain { group: group.name.clone(), topics });
        let drain = self.recorder(worker).invoke(worker, drain);
        for partition_index in 0..self.partitions.len() {
            self.reassign(group, partition_index, 0);
        }
        while group.members[0]
            .positions
            .iter()
            .any(|(partition_index, next)| *next < self.partitions[*partition_index].end())
        {
            self.group_poll(group, 0, 30);
        }
        let member = &group.members[0];
        for (partition_index, next) in member.positions.clone() {
            let (topic, part) = self.topic_partitions[partition_index].clone();
            let parts = vec![PartitionCommit { topic: topic.clone(), part, off: next }];
            let commit = Commit { consumer: group.members[0].consumer, group: group.name.clone(), parts };
            let recorder = self.recorder(worker);
            let call = recorder.invoke(worker, Op::Commit(commit));
            recorder.ok(call, Response::Commit);
            let query = Committed { group: group.name.clone(), topic, part };
            let call = recorder.invoke(worker, Op::Committed(query));
            recorder.ok(call, Response::Committed(CommittedResponse { off: Some(next) }));
        }
        self.recorder(worker).ok(drain, Response::Drain);
    }

    pub(super) fn topics(&self) -> Vec<Arc<str>> {
        let mut topics: Vec<Arc<str>> =
            self.topic_partitions.iter().map(|(topic, _)| topic.clone()).collect();
        topics.dedup();
        topics
    }
}
