//! Reads the CPU time of a JVM's JIT compiler threads from `/proc`, which shows whether the JVM is warm.

use anyhow::{Result, ensure};
use cluster_test::harness;

/// Part of the names of HotSpot's compiler threads, such as `C2 CompilerThread0`. Linux cuts a thread name
/// after 15 bytes.
const COMPILER_THREAD_NAME: &str = " CompilerThre";

/// Returns the CPU time that the compiler threads of a JVM have used so far, in seconds.
///
/// # Errors
/// Fails if the process has no such thread, because it would otherwise always appear to be warm.
pub(super) fn cpu_seconds(pid: &str) -> Result<f64> {
    let mut times = Vec::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let entry = entry?;
        // Other threads can exit at any time.
        let name = std::fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        if name.contains(COMPILER_THREAD_NAME) {
            times.push(harness::cpu_seconds(&format!("{pid}/task/{}", entry.file_name().display()))?);
        }
    }
    ensure!(!times.is_empty(), "process {pid} has no JIT compiler threads; use a HotSpot JVM");
    Ok(times.iter().sum())
}

#[cfg(test)]
mod tests {
    use std::hint::spin_loop;

    use super::*;

    #[test]
    fn compiler_threads_are_found_by_name() {
        assert!(cpu_seconds("self").is_err());
        let compiler = std::thread::Builder::new().name("C2 CompilerThread0".to_owned()).spawn(|| {
            while harness::cpu_seconds("thread-self").unwrap() < 0.02 {
                spin_loop();
            }
            cpu_seconds("self").unwrap()
        });
        assert!(compiler.unwrap().join().unwrap() >= 0.02);
    }
}
