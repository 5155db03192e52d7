//! Backups as tables and JSON.

use backup::{Fault, Listed, Run, TopicCopy};

use crate::output::kind;

kind! {
    pub(super) TOPICS = "topics" [
        name "TOPIC", partition_count "PARTITIONS" Number, records "RECORDS" Count, size_bytes "SIZE" Size,
        moment_ms "AS OF" Time
    ] topic(name: &str, copy: &TopicCopy, moment_ms: i64)
    name: "string", "the topic; after a restore, its name in the cluster" = name;
    topic_id: "string", "id of the topic that was copied" = copy.id;
    partition_count: "number", "how many partitions it has" = copy.partitions.len();
    records: "number", "offsets in the backup, including transaction markers" = copy.records();
    size_bytes: "number", "size of the files that the topic needs" = copy.bytes();
    moment_ms: "number", "the topic is as it was then, ms since the Unix epoch" = moment_ms;
}

kind! {
    pub(super) BACKUPS = "backups" [
        name "BACKUP", moments "MOMENTS" Number, first_ms "FIRST" Time, last_ms "LAST" Time, size_bytes "SIZE" Size,
        topics "TOPICS" List
    ] backup(listed: &Listed)
    name: "string", "name of the backup" = listed.name;
    moments: "number", "how many moments can be restored" = listed.runs;
    first_ms: "number", "the first of them, ms since the Unix epoch" = listed.first_ms;
    last_ms: "number", "the last of them, ms since the Unix epoch" = listed.last.moment_ms;
    size_bytes: "number", "size of the files that the last one needs" = bytes(&listed.last);
    topics: "array of string", "topics of the last one" = names(&listed.last);
}

kind! {
    pub(super) RUNS = "moments" [
        moment_ms "MOMENT" Time, records "RECORDS" Count, size_bytes "SIZE" Size, topics "TOPICS" List,
        groups "GROUPS" List + wide, queues "QUEUES" List + wide, cluster "CLUSTER" + wide
    ] run(backup: &str, run: &Run)
    backup: "string", "name of the backup" = backup;
    moment_ms: "number", "everything is as it was then, ms since the Unix epoch" = run.moment_ms;
    records: "number", "records in it" = run.topics.iter().map(TopicCopy::records).sum::<u64>();
    size_bytes: "number", "size of the files that it needs; moments share files" = bytes(run);
    topics: "array of string", "its topics" = names(run);
    groups: "array of string", "consumer groups whose offsets are in it"
        = run.groups.iter().map(|group| &group.name).collect::<Vec<_>>();
    queues: "array of string", "queues and subscriptions that are in it"
        = run.queues.iter().map(|queue| &queue.name).collect::<Vec<_>>();
    cluster: "string", "name of the cluster that it is from" = run.cluster_name;
}

fn names(run: &Run) -> Vec<&String> {
    run.topics.iter().map(|topic| &topic.name).collect()
}

fn bytes(run: &Run) -> u64 {
    run.topics.iter().map(TopicCopy::bytes).sum()
}

kind! {
    pub(super) FAULTS = "faults" [file "FILE", reason "FAULT"] fault(fault: &Fault)
    file: "string", "a file that is missing or damaged, from the place on" = fault.file;
    reason: "string", "what is wrong with it" = fault.reason;
}
