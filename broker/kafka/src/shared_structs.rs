//! Structures shared by several Kafka messages. Each request and response is declared next to its handler in
//! [`crate::apis`].

messages! {
    struct TopicWithPartitions<P> {
        name: String = ..;
        partitions: Vec<P> = ..;
    }

    struct PartitionResult {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }
}

impl<P> TopicWithPartitions<P> {
    /// Maps each partition entry and keeps the topic name.
    pub fn map<A>(self, convert: impl FnMut(P) -> A) -> TopicWithPartitions<A> {
        TopicWithPartitions {
            name: self.name,
            partitions: self.partitions.into_iter().map(convert).collect(),
        }
    }
}
