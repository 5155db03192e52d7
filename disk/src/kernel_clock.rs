//! What the kernel says of its clock. Here, since no other crate may make a system call that has no safe wrapper.

use std::io;
use std::time::Duration;

/// The kernel's word on how far its clock is off the time of the world.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelClock {
    /// True while some program keeps the clock in step (NTP, PTP).
    pub in_step: bool,
    /// The most that it is off, as far as that program knows.
    pub off_max: Duration,
}

/// Asks the kernel (adjtimex); changes nothing.
///
/// # Errors
/// The operating system's: some sandboxes refuse the question.
pub fn kernel_clock() -> io::Result<KernelClock> {
    // SAFETY: the structure consists of integers, for which zeros are values; no mode is set, so nothing is to be changed.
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
        // Some sandboxes refuse it; where they do not, a clock in step is off by less than the 16 s after which the kernel takes it back.
        if let Ok(clock) = kernel_clock() {
            assert!(!clock.in_step || clock.off_max < Duration::from_secs(17), "{clock:?}");
        }
    }
}
