//! Reads the kernel's clock synchronization status. This lives in the `disk` crate because no other crate is
//! allowed to make unsafe system calls.

use std::io;
use std::time::Duration;

/// The synchronization status of the system clock, as reported by the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelClock {
    /// True while a time daemon (NTP, PTP) keeps the clock synchronized.
    pub in_step: bool,
    /// Maximum clock error, as estimated by the time daemon.
    pub off_max: Duration,
}

/// Queries the clock status with a read-only `adjtimex` call.
///
/// # Errors
/// Returns the operating system error. Some sandboxes deny this system call.
pub fn kernel_clock() -> io::Result<KernelClock> {
    // SAFETY: `timex` contains only integers, so all zeros is a valid value. No mode bit is set, so the call
    // changes nothing.
    #[expect(unsafe_code, reason = "no crate offers a safe wrapper for this system call")]
    let (state, asked) = unsafe {
        let mut asked: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut asked), asked)
    };
    if state < 0 {
        return Err(io::Error::last_os_error());
    }
    let off_max = u64::try_from(asked.maxerror).unwrap_or(u64::MAX);
    Ok(KernelClock {
        in_step: state != libc::TIME_ERROR && asked.status & libc::STA_UNSYNC == 0,
        off_max: Duration::from_micros(off_max),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_tells_without_a_right_to_change_the_clock() {
        // Some sandboxes deny the call. Otherwise, a synchronized clock has an error of at most 16 s, above
        // which the kernel marks it as unsynchronized.
        if let Ok(clock) = kernel_clock() {
            assert!(!clock.in_step || clock.off_max < Duration::from_secs(17), "{clock:?}");
        }
    }
}
