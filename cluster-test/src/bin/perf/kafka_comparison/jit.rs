//! Reads the CPU time of a JVM's JIT compiler threads from `/proc`, which shows whether the JVM is warm.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness;
use tokio::time::Instant;

use crate::benchmark_framework::ResultTableRowSpec;

/// The JVMs are warm once their JIT compilers together use at most this percentage of one CPU. Throughput is
/// too noisy to show this: it can stand still for several rounds, and then double.
const MAX_JIT_PERCENT: f64 = 10.0;
/// Number of consecutive warm-up rounds that must stay below `MAX_JIT_PERCENT`.
const REQUIRED_WARM_ROUNDS: u32 = 3;
const MAX_WARMUP_ROUNDS: u32 = 60;
/// Part of the names of HotSpot's compiler threads, such as `C2 CompilerThread0`. Linux cuts a thread name
/// after 15 bytes.
const COMPILER_THREAD_NAME: &str = " CompilerThre";

/// Returns the CPU time that the compiler threads of a JVM have used so far, in seconds.
///
/// # Errors
/// Fails if the process has no such thread, because it would otherwise always appear to be warm.
pub(crate) fn cpu_seconds(pid: &str) -> Result<f64> {
    harness::thread_cpu_seconds(pid, |name| name.contains(COMPILER_THREAD_NAME))?
        .with_context(|| format!("process {pid} has no JIT compiler threads; use a HotSpot JVM"))
}

/// Repeats `round` until the JVMs are warm or `timeout` has passed. A round receives its number, and returns
/// the JIT compilers' CPU usage in percent of one CPU.
pub(crate) fn repeat_until_warm(timeout: Duration, mut round: impl FnMut(u32) -> Result<f64>) -> Result<()> {
    let (started_at, mut warm_rounds) = (Instant::now(), 0);
    for number in 1..=MAX_WARMUP_ROUNDS {
        warm_rounds = if round(number)? <= MAX_JIT_PERCENT { warm_rounds + 1 } else { 0 };
        if warm_rounds == REQUIRED_WARM_ROUNDS || started_at.elapsed() >= timeout {
            break;
        }
    }
    Ok(())
}

/// Returns a row that misses its target if the JVMs of `system` were not warm.
pub(crate) fn table_row(system: &'static str) -> ResultTableRowSpec {
    ResultTableRowSpec::new("jit_percent", "% of a CPU", "JIT compilers during the measurement")
        .for_system(system)
        .at_most(MAX_JIT_PERCENT)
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
