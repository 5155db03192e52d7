//! Resource exhaustion tests: when disk space or file descriptors run out, the failed call leaves the log
//! unchanged and can be retried.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use partition_log::PartitionLog;
use wire::ids::Offset;

use crate::common::{BatchSpec, append, read_all, small_config};

/// Each operation is first tried with `fault` injected, and then retried without it.
#[test]
fn retry_after_resource_exhaustion_succeeds_without_duplicates() {
    for fault in [FaultAction::Full, FaultAction::TooManyOpenFiles] {
        let simulated = FaultyDisk::new(1);
        let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(simulated.clone()), Path::new("/log"));
        let (mut log, _) = PartitionLog::open(disk.clone(), dir, small_config(0), None, None).unwrap();
        let mut rejected = 0;
        for n in 0..60 {
            let input = BatchSpec { epoch: 1, timestamps: vec![n], value_len: 200 };
            // The fault starts one operation later on each attempt, until the append succeeds.
            for allowed_ops in 0.. {
                let op_count = std::sync::atomic::AtomicU64::new(0);
                simulated.set_hook(move |op| match op.kind {
                    OpKind::Remove | OpKind::Rename | OpKind::Read | OpKind::Sync => FaultAction::Proceed,
                    _ if op_count.fetch_add(1, std::sync::atomic::Ordering::SeqCst) < allowed_ops => {
                        FaultAction::Proceed
                    }
                    _ => fault,
                });
                match append(&mut log, &input) {
                    Ok(_) => break,
                    Err(error) => assert!(error.is_resource_exhausted(), "{error}"),
                }
                rejected += 1;
            }
            if n == 40 {
                log.set_log_start(Offset(20)).unwrap();
            }
            let flushed = log.flush();
            assert!(
                flushed.as_ref().is_ok_and(|_| fault == FaultAction::TooManyOpenFiles)
                    || flushed.unwrap_err().is_resource_exhausted()
            );
            simulated.clear_hook();
        }
        assert!(rejected > 0);
        let (state, recovery_point) = (log.state(), log.flush().unwrap());
        assert_eq!((log.next_offset(), log.log_start()), (Offset(60), Offset(20)));
        let all = read_all(&log).unwrap();
        drop(log);
        simulated.crash();
        let (log, _) =
            PartitionLog::open(disk.clone(), dir, small_config(0), Some(state), Some(recovery_point))
                .unwrap();
        assert_eq!(read_all(&log).unwrap(), all);
        let files = disk.list(dir).unwrap().iter().filter(|entry| entry.name.ends_with(".log")).count();
        assert_eq!(files, log.segment_count(), "the files of deleted segments should be gone");
    }
}
