//! Decides who uses a broker's disk. See `docs/adr/0031-one-disk-scheduler.md`.
//!
//! A device serves its requests roughly in order. A write of the WAL therefore waits for whatever is in flight, and
//! each user's share of the bandwidth is its share of the bytes in flight. The scheduler limits both with one
//! *window* for each [`DiskClass`]: the requests and bytes that the class may have in flight. The WAL never waits.

mod capacity;
mod scheduler;
mod shares;
mod usage;
mod windows;
mod work;

pub use capacity::DiskCapacity;
pub use scheduler::DiskScheduler;
pub use usage::{DiskSaturation, DiskUsage};
pub use work::{DiskClass, DiskWork};
