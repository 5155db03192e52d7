//! Checks the final logs of both clusters against the ledger of writes.

use std::collections::BTreeMap;

use super::final_logs::FinalLog;
use super::plan::{COMPACTED_TOPIC, EXPIRING_TOPIC};
use super::write_ledger::{LedgerWrite, RecordContent, WriteLedger, WriteOutcome};
use crate::sim::sim_cluster::SimCluster;

/// Returns the first violation of each invariant.
pub(super) fn check_logs(ledger: &WriteLedger, logs: &[FinalLog]) -> Vec<String> {
    let results = [
        ("same-record", check_same_records(logs)),
        ("only-committed", check_only_committed(ledger, logs)),
        ("same-offset", check_unique_offsets(logs)),
        ("acknowledged-kept", check_acknowledged_kept(ledger, logs)),
        ("atomic", check_atomicity(ledger, logs)),
        ("single-writer", check_single_writer(ledger)),
    ];
    let violations = results.into_iter().filter_map(|(name, result)| Some((name, result.err()?)));
    violations.map(|(name, violation)| format!("{name}: {violation}")).collect()
}

/// All replicas of a partition, in both clusters, hold the same record at each offset. Each replica compacts
/// at its own pace, so it may lack a record that a later one with the same key has replaced.
fn check_same_records(logs: &[FinalLog]) -> Result<(), String> {
    for log in logs {
        for other in
            logs.iter().filter(|other| (&other.topic, other.partition) == (&log.topic, log.partition))
        {
            if let Some((offset, content)) =
                log.records.iter().find(|(offset, content)| !retains(other, **offset, **content))
            {
                let found = other.records.get(offset);
                return Err(format!("{log} has {content:?} at offset {offset}, but {other} has {found:?}"));
            }
        }
    }
    Ok(())
}

/// Returns true if the log has this record, or if compaction or retention may have removed it.
fn retains(log: &FinalLog, offset: u64, content: RecordContent) -> bool {
    match (log.records.get(&offset), log.original_topic()) {
        (Some(found), _) => *found == content,
        (None, COMPACTED_TOPIC) => log.records.range(offset..).any(|(_, later)| later.key == content.key),
        (None, EXPIRING_TOPIC) => offset < log.start,
        (None, _) => false,
    }
}

/// No log holds a record that was rejected or aborted, or that nobody sent.
fn check_only_committed(ledger: &WriteLedger, logs: &[FinalLog]) -> Result<(), String> {
    for log in logs {
        for (offset, id) in values(log) {
            let write = ledger.writes.get(&id);
            if write.is_none_or(|write| {
                write.outcome == WriteOutcome::NotCommitted || !is_destination(log, write)
            }) {
                return Err(format!("{log} has value {id} at offset {offset}, but its write is {write:?}"));
            }
        }
    }
    Ok(())
}

/// A record has only one offset in its partition, including the partition's diverged copy.
fn check_unique_offsets(logs: &[FinalLog]) -> Result<(), String> {
    let mut seen = BTreeMap::new();
    for log in logs {
        for (offset, id) in values(log) {
            let (first_offset, first_log) = *seen.entry((id, log.partition)).or_insert((offset, log));
            if first_offset != offset {
                return Err(format!(
                    "value {id} is at offset {first_offset} of {first_log} and at offset {offset} of {log}"
                ));
            }
        }
    }
    Ok(())
}

/// Every acknowledged record is in its topic. Only a record that the original cluster acknowledged may be in the
/// diverged copy instead.
fn check_acknowledged_kept(ledger: &WriteLedger, logs: &[FinalLog]) -> Result<(), String> {
    for write in ledger.writes.values() {
        let WriteOutcome::Acknowledged { offset, .. } = write.outcome else { continue };
        let has_record = |log: &FinalLog| match offset {
            Some(offset) => retains(log, offset, write.content),
            None => contains(log, write.content),
        };
        for partition in &write.partitions {
            let mut candidates = logs.iter().filter(|log| {
                (log.original_topic(), log.partition) == (write.topic, *partition)
                    && (!log.is_diverged() || write.cluster == SimCluster::Original)
            });
            if !candidates.any(has_record) {
                return Err(format!("partition {partition} has lost {write:?}"));
            }
        }
    }
    Ok(())
}

/// A transaction is in all of its partitions or in none, unless a failover interrupted the copying.
fn check_atomicity(ledger: &WriteLedger, logs: &[FinalLog]) -> Result<(), String> {
    let failover = ledger.periods.iter().find(|period| period.cluster.is_none());
    for write in ledger.writes.values().filter(|write| write.partitions.len() > 1) {
        if write.cluster == SimCluster::Original && failover.is_some_and(|at| write.invoked_ns <= at.start_ns)
        {
            continue;
        }
        let destinations = logs.iter().filter(|log| !log.is_diverged() && is_destination(log, write));
        let (with, without): (Vec<_>, Vec<_>) = destinations.partition(|log| contains(log, write.content));
        if let (Some(with), Some(without)) = (with.first(), without.first()) {
            return Err(format!("{with} has {write:?}, but {without} does not"));
        }
    }
    Ok(())
}

/// Once the new cluster has acknowledged a write, the old one acknowledges no write that was sent afterwards.
fn check_single_writer(ledger: &WriteLedger) -> Result<(), String> {
    for (index, period) in ledger.periods.iter().enumerate() {
        let Some(cluster) = period.cluster else { continue };
        let end_ns = ledger.periods.get(index + 1).map_or(u64::MAX, |next| next.start_ns);
        let mut acknowledged = ledger.writes.values().filter(|write| {
            write.invoked_ns >= period.start_ns && write.acknowledged_ns().is_some_and(|at| at < end_ns)
        });
        let by_new_cluster = acknowledged.clone().filter(|write| write.cluster == cluster);
        let Some(first_ns) = by_new_cluster.filter_map(LedgerWrite::acknowledged_ns).min() else { continue };
        if let Some(write) =
            acknowledged.find(|write| write.cluster != cluster && write.invoked_ns > first_ns)
        {
            return Err(format!("{cluster:?} accepted writes from {first_ns} ns, but so did {write:?}"));
        }
    }
    Ok(())
}

/// Returns the offset and the write ID of each record that is not a tombstone.
fn values(log: &FinalLog) -> impl Iterator<Item = (u64, u64)> {
    log.records.iter().filter_map(|(offset, content)| Some((*offset, content.value?)))
}

fn contains(log: &FinalLog, content: RecordContent) -> bool {
    log.records.values().any(|found| *found == content)
}

fn is_destination(log: &FinalLog, write: &LedgerWrite) -> bool {
    log.original_topic() == write.topic && write.partitions.contains(&log.partition)
}

#[cfg(test)]
mod tests {
    use super::super::write_ledger::WriterPeriod;
    use super::*;

    const CLUSTERS: [SimCluster; 2] = [SimCluster::Original, SimCluster::Standby];

    /// A switchover at time 10: the original cluster wrote value 0, and the standby then wrote value 1.
    fn valid_run() -> (WriteLedger, Vec<FinalLog>) {
        let content = |id| RecordContent { key: None, value: Some(id) };
        let mut ledger = WriteLedger::default();
        for (id, cluster) in (0..).zip(CLUSTERS) {
            let outcome = WriteOutcome::Acknowledged { at_ns: id * 10 + 2, offset: Some(id) };
            let (invoked_ns, partitions) = (id * 10 + 1, vec![0]);
            let write =
                LedgerWrite { cluster, topic: "t", partitions, content: content(id), invoked_ns, outcome };
            ledger.writes.insert(id, write);
            ledger.periods.push(WriterPeriod { start_ns: id * 10, cluster: Some(cluster) });
        }
        let records = BTreeMap::from([(0, content(0)), (1, content(1))]);
        let log = |cluster| {
            let records = records.clone();
            FinalLog { cluster, broker: 1, topic: "t".into(), partition: 0, start: 0, end: 2, records }
        };
        (ledger, CLUSTERS.map(log).into())
    }

    fn violated(corrupt: impl FnOnce(&mut LedgerWrite, &mut Vec<FinalLog>)) -> Vec<String> {
        let (mut ledger, mut logs) = valid_run();
        corrupt(ledger.writes.get_mut(&0).unwrap(), &mut logs);
        check_logs(&ledger, &logs).iter().map(|line| line.split(':').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn each_invariant_detects_its_violation() {
        assert_eq!(violated(|_, _| {}), Vec::<String>::new());
        assert_eq!(violated(|_, logs| _ = logs[1].records.remove(&0)), ["same-record"]);
        assert_eq!(violated(|write, _| write.outcome = WriteOutcome::NotCommitted), ["only-committed"]);
        let duplicate = violated(|write, logs| {
            logs.iter_mut().for_each(|log| _ = log.records.insert(2, write.content));
        });
        assert_eq!(duplicate, ["same-offset"]);
        let lost = violated(|_, logs| logs.iter_mut().for_each(|log| _ = log.records.remove(&0)));
        assert_eq!(lost, ["acknowledged-kept"]);
        let torn = violated(|write, logs| {
            (write.partitions, write.outcome) = (vec![0, 1], WriteOutcome::Unknown);
            logs.push(FinalLog { partition: 1, records: BTreeMap::new(), ..logs[0].clone() });
        });
        assert_eq!(torn, ["atomic"]);
        let late = violated(|write, _| {
            (write.invoked_ns, write.outcome) =
                (13, WriteOutcome::Acknowledged { at_ns: 14, offset: Some(0) });
        });
        assert_eq!(late, ["single-writer"]);
    }
}
