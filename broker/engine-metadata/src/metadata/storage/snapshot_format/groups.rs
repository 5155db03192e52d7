//! The snapshot format of consumer groups. Groups are stored in envelopes after the first one, with their
//! offsets split into blocks. The field order of the structs is part of the format.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_store::envelope_codec::{CodecError, Envelope, PART_BYTES, fixed_width_size};
use serde::{Deserialize, Serialize};
use wire::ids::{GroupId, MemberId, PartitionIndex, TopicId};

use crate::group::classic::ClassicGroup;
use crate::group::{
    ClassicMembership, ConsumerGroupRegistry, Group, GroupWithOffsets, OffsetAndMetadata, RegexMatchChange,
    TopicOffsets, TopicRegex,
};
use crate::metadata::storage::codec;
use crate::metadata::storage::codec::MetadataDecodeError;

/// Number of consecutive partitions whose offsets are stored in one block.
const PARTITIONS_PER_BLOCK: u32 = 256;

/// A group's committed offsets for one block of a topic's partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SnapshotOffsetBlock {
    group: GroupId,
    topic: TopicId,
    offsets: Vec<(PartitionIndex, OffsetAndMetadata)>,
}

/// A snapshot part that holds consumer groups and their offsets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct GroupsSnapshotPart {
    groups: Vec<(GroupId, Group)>,
    offsets: Vec<SnapshotOffsetBlock>,
}

/// Appends the consumer groups to a snapshot. Appends nothing if there are no groups.
pub(super) fn append(groups: &ConsumerGroupRegistry, snapshot: &mut Vec<u8>) -> Result<(), CodecError> {
    let mut writer = GroupsSnapshotWriter { part: GroupsSnapshotPart::default(), bytes: 0, snapshot };
    for (id, entry) in groups.all() {
        writer.reserve(fixed_width_size(&(id, &entry.group)))?;
        writer.part.groups.push((id.clone(), Group::clone(&entry.group)));
        for (topic, topic_offsets) in &entry.offsets {
            let topic_offsets: Vec<(&PartitionIndex, &OffsetAndMetadata)> = topic_offsets.iter().collect();
            let in_same_block = |(left, _): &(&PartitionIndex, _), (right, _): &(&PartitionIndex, _)| {
                left.0 / PARTITIONS_PER_BLOCK == right.0 / PARTITIONS_PER_BLOCK
            };
            for block in topic_offsets.chunk_by(in_same_block) {
                let offsets = block
                    .iter()
                    .map(|(index, committed)| (**index, OffsetAndMetadata::clone(committed)))
                    .collect();
                let block = SnapshotOffsetBlock { group: id.clone(), topic: *topic, offsets };
                writer.reserve(fixed_width_size(&block))?;
                writer.part.offsets.push(block);
            }
        }
    }
    writer.flush()
}

/// Appends the members that use Kafka's classic group protocol, with several groups per part.
pub(super) fn append_classic(
    groups: &ConsumerGroupRegistry,
    snapshot: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let classic = groups.all().iter().filter_map(|(id, entry)| Some((id, entry.classic.as_deref()?)));
    codec::append_list(codec::CLASSIC, classic, snapshot)?;
    for (id, entry) in groups.all() {
        let members: Vec<(MemberId, &ClassicMembership)> = entry.group.classic_members().collect();
        if !members.is_empty() {
            codec::append(codec::MIXED_GROUP, &(id, members), snapshot)?;
        }
    }
    Ok(())
}

/// Appends the IDs of the members that use `group.protocol=consumer`, with several groups per part.
pub(super) fn append_consumer_protocol(
    groups: &ConsumerGroupRegistry,
    snapshot: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let by_group = groups.all().iter().filter_map(|(id, entry)| {
        let members = entry.group.members.iter().filter(|(_, member)| member.is_kafka_reader);
        let members: Vec<MemberId> = members.map(|(member_id, _)| *member_id).collect();
        (!members.is_empty()).then_some((id, members))
    });
    codec::append_list(codec::CONSUMER_PROTOCOL_MEMBERS, by_group, snapshot)
}

/// Appends each distinct regular expression of each group, with its members and its matches.
pub(super) fn append_regexes(
    groups: &ConsumerGroupRegistry,
    snapshot: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let regexes = groups.with_members().flat_map(|(group, entry)| {
        let mut by_regex = BTreeMap::<&TopicRegex, Vec<MemberId>>::new();
        for (id, member) in entry.group.members.iter() {
            member
                .regex
                .as_deref()
                .into_iter()
                .for_each(|regex| by_regex.entry(regex).or_default().push(*id));
        }
        let with_members =
            move |(regex, matches)| (group, regex, by_regex.remove(regex).unwrap_or_default(), matches);
        entry.group.members.regexes().map(with_members)
    });
    codec::append_list(codec::REGEX_SUBSCRIPTIONS, regexes, snapshot)
}

/// Packs groups and offset blocks into snapshot parts.
struct GroupsSnapshotWriter<'a> {
    part: GroupsSnapshotPart,
    bytes: usize,
    snapshot: &'a mut Vec<u8>,
}

impl GroupsSnapshotWriter<'_> {
    /// Accounts for the next item, and flushes the current part first if the item would not fit.
    fn reserve(&mut self, item_bytes: usize) -> Result<(), CodecError> {
        if self.bytes + item_bytes > PART_BYTES {
            self.flush()?;
        }
        self.bytes += item_bytes;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), CodecError> {
        let part = std::mem::take(&mut self.part);
        self.bytes = 0;
        if part != GroupsSnapshotPart::default() {
            codec::append(codec::GROUPS, &part, self.snapshot)?;
        }
        Ok(())
    }
}

/// Accumulates the consumer group parts of a snapshot during decoding.
#[derive(Default)]
pub(super) struct GroupsSnapshotDecoder {
    groups: BTreeMap<GroupId, Group>,
    classic: BTreeMap<GroupId, ClassicGroup>,
    offsets: BTreeMap<GroupId, BTreeMap<TopicId, TopicOffsets>>,
}

impl GroupsSnapshotDecoder {
    /// Decodes one envelope of groups and offsets.
    pub(super) fn decode_part(&mut self, envelope: Envelope<'_>) -> Result<(), MetadataDecodeError> {
        let part: GroupsSnapshotPart = envelope.require_kind(codec::GROUPS)?.decode()?;
        for (id, group) in part.groups {
            if self.groups.insert(id, group).is_some() {
                return Err(MetadataDecodeError::Inconsistent("duplicate consumer group"));
            }
        }
        for stored in part.offsets {
            let topic_offsets =
                self.offsets.entry(stored.group).or_default().entry(stored.topic).or_default();
            for (index, committed) in stored.offsets {
                if topic_offsets.insert(index, committed).is_some() {
                    return Err(MetadataDecodeError::Inconsistent("duplicate committed offset"));
                }
            }
        }
        Ok(())
    }

    /// Decodes one envelope of members that use the classic group protocol.
    pub(super) fn decode_classic_part(&mut self, envelope: Envelope<'_>) -> Result<(), MetadataDecodeError> {
        self.classic.extend(envelope.decode::<Vec<(GroupId, ClassicGroup)>>()?);
        Ok(())
    }

    /// Decodes the classic members of a mixed group, which an earlier part contains.
    pub(super) fn decode_mixed_part(&mut self, envelope: Envelope<'_>) -> Result<(), MetadataDecodeError> {
        let (group, members): (GroupId, Vec<(MemberId, ClassicMembership)>) = envelope.decode()?;
        for (id, classic) in members {
            if !self.groups.get_mut(&group).is_some_and(|group| group.members.set_classic(id, classic)) {
                return Err(MetadataDecodeError::Inconsistent("unknown member of a mixed group"));
            }
        }
        Ok(())
    }

    /// Decodes the IDs of the members that use `group.protocol=consumer`, which an earlier part contains.
    pub(super) fn decode_consumer_protocol_part(
        &mut self,
        envelope: Envelope<'_>,
    ) -> Result<(), MetadataDecodeError> {
        for (group, members) in envelope.decode::<Vec<(GroupId, Vec<MemberId>)>>()? {
            for id in members {
                if !self.groups.get_mut(&group).is_some_and(|group| group.members.mark_kafka_reader(id)) {
                    return Err(MetadataDecodeError::Inconsistent("unknown consumer protocol member"));
                }
            }
        }
        Ok(())
    }

    /// Decodes regular expressions, whose members an earlier part contains.
    pub(super) fn decode_regex_part(&mut self, envelope: Envelope<'_>) -> Result<(), MetadataDecodeError> {
        let unknown = || MetadataDecodeError::Inconsistent("unknown member with a regular expression");
        for (group, regex, ids, added) in
            envelope.decode::<Vec<(GroupId, TopicRegex, Vec<MemberId>, Vec<String>)>>()?
        {
            let (members, shared) =
                (&mut self.groups.get_mut(&group).ok_or_else(unknown)?.members, Arc::new(regex.clone()));
            if !ids.into_iter().all(|id| members.set_regex(id, shared.clone())) {
                return Err(unknown());
            }
            members.change_matches(&RegexMatchChange { regex, added, removed: Vec::new() });
        }
        Ok(())
    }

    /// Builds the groups from the decoded parts.
    pub(super) fn assemble(mut self) -> Result<ConsumerGroupRegistry, MetadataDecodeError> {
        let mut entries = BTreeMap::new();
        for (id, group) in self.groups {
            let offsets = self.offsets.remove(&id).unwrap_or_default();
            let offsets =
                offsets.into_iter().map(|(topic, topic_offsets)| (topic, Arc::new(topic_offsets))).collect();
            let classic = self.classic.remove(&id);
            entries.insert(id, GroupWithOffsets::new(group, offsets).with_classic(classic));
        }
        if !self.classic.is_empty() {
            return Err(MetadataDecodeError::Inconsistent("members belong to an unknown consumer group"));
        }
        if self.offsets.is_empty() {
            Ok(ConsumerGroupRegistry::from_stored(entries))
        } else {
            Err(MetadataDecodeError::Inconsistent("offsets belong to an unknown consumer group"))
        }
    }
}
