//! Reads the kernel's clock synchronization status. This lives in the `disk` crate because no other crate is
//! allowed to make unsafe system calls.

use std::io;
use std::time::Duration;

/// The synchronization status of the system clock, as reported by the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelClockSyncStatus {
    /// True while a time daemon (NTP, PTP) keeps the clock synchronized.
    pub synchronized: bool,
    /// Maximum clock error, as estimated by the time daemon.
    pub max_error: Duration,
}

/// Queries the clock status with a read-only `adjtimex` call.
///
/// # Errors
/// Returns the operating system error. Some sandboxes deny this system call.
pub fn kernel_clock() -> io::Result<KernelClockSyncStatus> {
    // SAFETY: `timex` contains only integers, so all zeros is a valid value. No mode bit is set, so the call
    // changes nothing.
    #[expect(unsafe_code, reason = "no crate offers a safe wrapper for this system call")]
    let (state, timex) = unsafe {
        let mut timex: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut timex), timex)
    };
    if state < 0 {
        return Err(io::Error::last_os_error());
    }
    let max_error = u64::try_from(timex.maxerror).unwrap_or(u64::MAX);
    Ok(KernelClockSyncStatus {
        synchronized: state != libc::TIME_ERROR && timex.status & libc::STA_UNSYNC == 0,
        max_error: Duration::from_micros(max_error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_status_is_readable_without_privileges() {
        // Some sandboxes deny the call. Otherwise, a synchronized clock has an error of at most 16 s, above
        // which the kernel marks it as unsynchronized.
        if let Ok(clock) = kernel_clock() {
            assert!(!clock.synchronized || clock.max_error < Duration::from_secs(17), "{clock:?}");
        }
    }
}
