//! The messages that `ConsumerGroupDescribe` and `ShareGroupDescribe` share. They differ only in the member type `M`.

use uuid::Uuid;

use crate::authorized_operations;
use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;

messages! {
    struct GroupDescribeRequest {
        group_ids: Vec<String> = ..;
        include_authorized_operations: bool = ..;
    }

    struct GroupDescribeResponse<M> {
        throttle_time_ms: i32 = ..;
        groups: Vec<DescribedGroup<M>> = ..;
    }

    struct DescribedGroup<M> {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        group_id: String = ..;
        group_state: String = ..;
        group_epoch: i32 = ..;
        assignment_epoch: i32 = ..;
        assignor_name: String = ..;
        members: Vec<M> = ..;
        authorized_operations: i32 = .. => i32::MIN;
    }

    struct Assignment {
        topic_partitions: Vec<TopicPartitions> = ..;
    }

    struct TopicPartitions {
        topic_id: Uuid = ..;
        topic_name: String = ..;
        partitions: Vec<i32> = ..;
    }
}

impl<M> GroupDescribeResponse<M> {
    /// Creates the response, and sets the authorized operations of each group that was described.
    pub(crate) fn new(
        call: &KafkaRequestContext,
        mut groups: Vec<DescribedGroup<M>>,
        include_authorized_operations: bool,
    ) -> Self {
        for group in groups.iter_mut().filter(|group| group.error_code == error_code_mapping::NONE) {
            group.authorized_operations =
                authorized_operations::for_group(call, include_authorized_operations, &group.group_id);
        }
        Self { groups, ..Default::default() }
    }
}
