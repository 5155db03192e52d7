//! Copies topics from a source cluster into this cluster, at identical offsets.

mod source;

pub use source::{
    FetchPosition, FetchedPartition, OpenSource, Source, SourceConfig, SourceCredentials, SourceFetch,
    SourceGroup, SourceGroupOffset, SourceMetadata, SourceResult, SourceTopic, SourceTopicSettings,
};
