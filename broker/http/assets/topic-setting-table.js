// The topic settings. The rows are generated from broker/engine-metadata/src/metadata/topic/setting_table.rs.

/** @type {[key: string, label: string, format: "text" | "duration" | "size", hint: string][]} */
// biome-ignore format: generated
export const TOPIC_SETTING_ROWS = [
  ["retention_ms", "Retention time", "duration", "How long records are retained, measured from the time the broker appended them. Enter a positive duration such as 7d or 12h, or none."],
  ["retention_bytes", "Retention size", "size", "Size of a partition above which its oldest records are deleted. Enter a positive size such as 10GiB, or none."],
  ["segment_bytes", "Segment size", "size", "Size at which a partition starts a new segment file. Retention deletes whole segments, so smaller segments follow the retention limits more closely. Enter a size from 64KiB to 2147483647."],
  ["max_batch_bytes", "Maximum batch size", "size", "Maximum size of a record batch, and therefore of a record, measured after compression. Enter a size from 1KiB to 11MiB."],
  ["min_insync_replicas", "Minimum in-sync replicas", "text", "Number of in-sync replicas required to accept writes with acks=all. Enter a number from 1 to 7."],
  ["timestamp_type", "Timestamp type", "text", "Whether records keep the producer's timestamp (create) or get the broker's (append). Enter create or append."],
  ["key_schema_validation", "Key schema validation", "text", "Whether the broker checks the schema ID of each key (id), or also its content (full). Enter none, id or full."],
  ["value_schema_validation", "Value schema validation", "text", "Whether the broker checks the schema ID of each value (id), or also its content (full). Enter none, id or full."],
  ["key_subject_name_strategy", "Key subject name strategy", "text", "The subject for keys: TOPIC-key (topic), the record name (record) or TOPIC-NAME (topic_record). Enter topic, record or topic_record."],
  ["value_subject_name_strategy", "Value subject name strategy", "text", "The subject for values: TOPIC-value (topic), the record name (record) or TOPIC-NAME (topic_record). Enter topic, record or topic_record."],
  ["cleanup_policy", "Cleanup policy", "text", "Whether old records are removed by the retention limits (delete), by log compaction (compact), by both, or never (none). Enter compact, delete, compact,delete, or none."],
  ["min_cleanable_dirty_ratio", "Minimum dirty ratio", "text", "Fraction of a partition that must be uncompacted (dirty) before it is compacted again. Enter a number from 0 to 1."],
  ["delete_retention_ms", "Tombstone retention", "duration", "Minimum time for which a tombstone stays readable after all replicas have removed the records that it deletes. Enter a duration of at least 0, such as 7d or 12h."],
  ["min_compaction_lag_ms", "Minimum compaction lag", "duration", "Minimum age of a record before it can be compacted. Enter a duration of at least 0, such as 7d or 12h."],
  ["max_compaction_lag_ms", "Maximum compaction lag", "duration", "Age at which a record is compacted regardless of the dirty ratio. Cannot be below the minimum compaction lag. Stored in the label kafka/max.compaction.lag.ms. Enter a positive duration such as 7d or 12h, or none."],
  ["key_index", "Key index", "text", "Whether a compacted topic serves key lookups and conditional writes. Such a topic cannot gain partitions. Enter true or false."],
  ["auto_partitions_max", "Maximum partitions for automatic growth", "text", "Partition count up to which the topic grows under sustained load, which changes the partition that a key maps to. 0 disables growth. Enter a number from 0 to 10000."],
  ["auto_partitions_bytes_per_second", "Growth threshold per partition", "size", "Bytes written per second and partition above which the topic grows. Enter a size of at least 1, such as 10GiB."],
  ["auto_partitions_window_ms", "Growth window", "duration", "How long the throughput must stay above the growth threshold before the topic grows. Enter a duration of at least 5s, such as 7d or 12h."],
  ["remote_storage_enable", "Tiered storage", "text", "Whether closed segments are uploaded to remote storage. A compacted topic cannot be tiered. Enter true or false."],
  ["local_retention_ms", "Local retention time", "duration", "Age at which a tiered topic's uploaded records are deleted from the brokers' disks. Cannot exceed the retention time. -2 means the retention time. Enter a duration such as 7d or 12h, none, or -2."],
  ["local_retention_bytes", "Local retention size", "size", "Local size of a tiered partition above which uploaded records are deleted from the brokers' disks. Cannot exceed the retention size. -2 means the retention size. Enter a size such as 10GiB, none, or -2."],
  ["remote_log_copy_disable", "Stop uploads", "text", "Whether a tiered topic stops uploading. Its remote records stay readable. Requires local retention limits that are -2 or equal to the total limits. Enter true or false."],
  ["remote_log_delete_on_disable", "Delete remote records on disable", "text", "Whether tiered storage can be switched off, which deletes the records that are only in remote storage. Enter true or false."],
  ["description", "Description", "text", "Free text that describes the topic. Enter a single line of at most 1000 bytes."],
];
