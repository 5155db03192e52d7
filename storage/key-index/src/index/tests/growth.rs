//! Tests of how the cost of the index grows with its keys.

use std::ops::Range;
use std::time::Instant;

use super::*;

/// Spreads `keys` over the tables as the indexer would. Key `n` of a table gets the offset `base + n`.
fn fill(index: &KeyIndex, tables: &[TableId], keys: Range<u64>, base: u64) {
    let step = index.buffer_capacity() / 4;
    for first in keys.clone().step_by(disk::saturating_usize(step)) {
        let end = keys.end.min(first + step);
        for table in tables {
            if index.is_buffer_full() {
                checkpoint(index);
                while index.maintain(u64::MAX).unwrap() {}
            }
            let mut changes = index.begin_changes(*table);
            (first..end).for_each(|number| changes.push(&number.to_le_bytes(), Some(base + number)));
            changes.commit(0..base + end).unwrap();
        }
    }
    settle(index);
}

fn assign_many(index: &KeyIndex, count: u64) -> Vec<TableId> {
    let replicas = (0..count).map(|replica| (ReplicaKey { replica, ..REPLICA }, u64::MAX)).collect();
    let tables = Vec::from_iter(index.assign_tables(&replicas).unwrap().into_keys());
    tables.iter().for_each(|table| index.resolve_anchor(*table, true).unwrap());
    tables
}

#[test]
fn entries_are_rewritten_and_read_a_few_times_however_large_the_tables_are() {
    const CACHE_BYTES: u64 = 256 << 10;
    let disk = FaultyDisk::without_crashes();
    let index = open(&on_disk(&disk), CACHE_BYTES);
    let tables = assign_many(&index, 2);
    let written_per_key = |table, keys: Range<u64>| {
        let before = disk.stats().bytes_written;
        fill(&index, &[table], keys.clone(), 0);
        (disk.stats().bytes_written - before) / (keys.end - keys.start)
    };
    // An entry takes 30 bytes in a file. To rewrite the table at each checkpoint would take 2,300.
    assert!(written_per_key(tables[0], 0..150_000) < 5 * 30);
    assert!(written_per_key(tables[1], 0..4000) < 3 * 30, "a small table does not pay for a large one");
    assert!(index.memory_bytes() < 3 * CACHE_BYTES);

    index.close();
    let index = open(&on_disk(&disk), CACHE_BYTES);
    let (table, reads) = (assign_many(&index, 2)[0], disk.stats().reads);
    for number in (0..300_000_u64).step_by(100) {
        assert_eq!(index.get(table, &number.to_le_bytes()).unwrap(), (number < 150_000).then_some(number));
    }
    assert!(disk.stats().reads - reads < 3000 * 3 / 2, "filters skip all runs but one");
}

#[test]
fn long_merge_runs_in_steps_and_lets_lookups_and_small_merges_pass() {
    let index = open(&on_disk(&FaultyDisk::without_crashes()), 1024);
    let (table, _) = assign(&index, 0);
    let write = |keys: Range<u64>, base: u64| {
        let mut changes = index.begin_changes(table);
        keys.clone().for_each(|number| changes.push(&key(number), Some(base + number)));
        changes.commit(0..base + keys.end).unwrap();
        checkpoint(&index);
    };
    let run_count = || index.read(|open| Ok(open.manifest.runs().count())).unwrap();
    (0..3).for_each(|round| write(0..50_000, round * 50_000));
    assert!(index.maintain(u64::MAX).unwrap());
    (0..8).for_each(|round| write(0..10, 150_000 + round * 10));
    assert!(index.maintain(u64::MAX).unwrap());
    assert_eq!(run_count(), 3 + 1);
    for expected_entries in [150_010, 50_010] {
        assert_eq!(index.size().entries, expected_entries);
        let offsets = [1, 11].map(|number| index.get(table, &key(number)).unwrap());
        assert_eq!(offsets, [Some(150_071), Some(100_011)]);
        settle(&index);
    }
}

/// Returns the bytes that this process has written, its CPU time in hundredths of a second, and its memory in KiB.
fn process_usage() -> [u64; 3] {
    let field = |file: &str, name: &str| {
        let text = fs::read_to_string(file).unwrap();
        text.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    };
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    let times = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11).take(2);
    let cpu = times.map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    [field("/proc/self/io", "wchar:"), cpu, field("/proc/self/status", "RssAnon:")]
}

#[test]
#[expect(clippy::disallowed_methods, reason = "measures the real time")]
#[ignore = "writes gigabytes; run it alone, with --release and --nocapture"]
fn ten_times_the_keys_write_at_most_fifteen_times_the_bytes() {
    for table_count in [10, 1] {
        let [small, large] = [2_000_000, 20_000_000].map(|keys| {
            let (dir, per_table) = (tempfile::tempdir().unwrap(), keys / table_count);
            let index = open(&in_dir(dir.path()), 16 << 20);
            let tables = assign_many(&index, table_count);
            let measure = |name: &str, work: &dyn Fn()| {
                let [written_before, cpu_before, _] = process_usage();
                work();
                let [written, cpu, memory] = process_usage();
                println!(
                    "{keys} keys in {table_count} tables, {name}: {} MiB written, {} ms of CPU, {} MiB of files, \
                     {} MiB of memory, {} MiB reported",
                    (written - written_before) >> 20,
                    (cpu - cpu_before) * 10,
                    index.size().disk_bytes >> 20,
                    memory >> 10,
                    index.memory_bytes() >> 20
                );
                written - written_before
            };
            let written = measure("build", &|| fill(&index, &tables, 0..per_table, 0));
            measure("a million lookups", &|| {
                for (lookup, table) in (0..1_000_000_u64).zip(tables.iter().cycle()) {
                    let number = lookup * 7919 % per_table;
                    assert_eq!(index.get(*table, &number.to_le_bytes()).unwrap(), Some(number));
                }
            });
            measure("a million updates", &|| fill(&index, &tables, 0..1_000_000 / table_count, per_table));
            index.close();
            let started = Instant::now();
            assert!(!open(&in_dir(dir.path()), 16 << 20).has_lost_runs());
            println!("opened again in {:?}", started.elapsed());
            written
        });
        assert!(large <= 15 * small);
    }
}

#[test]
fn unfinished_merge_returns_its_space_when_the_disk_gets_full() {
    let disk = FaultyDisk::without_crashes();
    let index = open(&on_disk(&disk), 1024);
    let (table, _) = assign(&index, 0);
    for round in 0..3 {
        let mut changes = index.begin_changes(table);
        (0..50_000).for_each(|number| changes.push(&key(number), Some(round * 50_000 + number)));
        changes.commit(0..(round + 1) * 50_000).unwrap();
        checkpoint(&index);
    }
    let used_before = disk.bytes_used();
    assert!(index.maintain(u64::MAX).unwrap() && disk.bytes_used() > used_before);
    while index.maintain(0).unwrap() {}
    assert_eq!(disk.bytes_used(), used_before);
    settle(&index);
    assert_eq!((index.size().entries, index.get(table, &key(1)).unwrap()), (50_000, Some(100_001)));
}
