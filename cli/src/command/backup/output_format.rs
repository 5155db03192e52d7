//! Table and JSON output for backups.

use backup::{BackupSummary, BadBackupFile, RunManifest, TopicBackup};

use crate::output::kind;

pub(super) const DRY_RUN_NOTE: &str = "nothing was changed; run again without --dry-run to apply";

kind! {
    pub(super) TOPICS = "topics" [
        name "TOPIC", partition_count "PARTITIONS" Number, records "RECORDS" Count, size_bytes "SIZE" Size,
        moment_ms "AS OF" Time
    ] topic(name: &str, copy: &TopicBackup, moment_ms: i64)
    name: "string", "topic name; for a restore, the name of the restored topic" = name;
    topic_id: "string", "ID of the source topic" = copy.id;
    partition_count: "number", "number of partitions" = copy.partitions.len();
    records: "number", "number of offsets in the backup, including transaction markers" = copy.records();
    size_bytes: "number", "total size of the topic's backup files" = copy.bytes();
    moment_ms: "number", "time of the restore point in milliseconds since the Unix epoch" = moment_ms;
}

kind! {
    pub(super) BACKUPS = "backups" [
        name "BACKUP", moments "RESTORE POINTS" Number, first_ms "FIRST" Time, last_ms "LAST" Time, size_bytes "SIZE" Size,
        topics "TOPICS" List
    ] backup(listed: &BackupSummary)
    name: "string", "name of the backup" = listed.name;
    moments: "number", "number of restore points" = listed.runs;
    first_ms: "number", "oldest restore point in milliseconds since the Unix epoch" = listed.first_ms;
    last_ms: "number", "newest restore point in milliseconds since the Unix epoch" = listed.last.moment_ms;
    size_bytes: "number", "total size of the files of the newest restore point" = total_bytes(&listed.last);
    topics: "array of string", "topics in the newest restore point" = topic_names(&listed.last);
}

kind! {
    pub(super) RESTORE_POINTS = "moments" [
        moment_ms "RESTORE POINT" Time, records "RECORDS" Count, size_bytes "SIZE" Size, topics "TOPICS" List,
        keys "KEYS", groups "GROUPS" List + wide, queues "QUEUES" List + wide,
        cluster "CLUSTER" + wide, has_users "USERS" + wide
    ] run(backup: &str, run: &RunManifest)
    backup: "string", "name of the backup" = backup;
    moment_ms: "number", "time of the restore point in milliseconds since the Unix epoch" = run.moment_ms;
    records: "number", "number of records in the restore point" = run.topics.iter().map(TopicBackup::records).sum::<u64>();
    size_bytes: "number", "total size of the restore point's files; restore points share files" = total_bytes(run);
    topics: "array of string", "topics in the restore point" = topic_names(run);
    groups: "array of string", "consumer groups whose offsets are included"
        = run.groups.iter().map(|group| &group.name).collect::<Vec<_>>();
    queues: "array of string", "queues and subscriptions that are included"
        = run.queues.iter().map(|queue| &queue.name).collect::<Vec<_>>();
    has_users: "boolean", "true if users, API tokens, ACLs and quotas are included" = run.users.is_some();
    keys: "array of string", "IDs of the keys that a restore needs; empty if the backup is not encrypted"
        = run.key_ids().iter().map(ToString::to_string).collect::<Vec<_>>();
    cluster: "string", "name of the source cluster" = run.cluster_name;
}

fn topic_names(run: &RunManifest) -> Vec<&String> {
    run.topics.iter().map(|topic| &topic.name).collect()
}

fn total_bytes(run: &RunManifest) -> u64 {
    run.topics.iter().map(TopicBackup::bytes).sum()
}

kind! {
    pub(super) FAULTS = "faults" [file "FILE", reason "PROBLEM"] fault(fault: &BadBackupFile)
    file: "string", "path of the missing or corrupt file, relative to the backup location" = fault.file;
    reason: "string", "description of the problem" = fault.reason;
}
