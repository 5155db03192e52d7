//! The events against which invariants are checked.

use std::time::Duration;

use engine::runtime::InternalBrokerEvent;

/// A probe event together with the broker and time at which it occurred.
#[derive(Debug, Clone, Copy)]
pub struct ObservedEvent<'a> {
    /// ID of the broker that emitted the event.
    pub broker: u32,
    /// The broker's boot number, which increases with every restart.
    pub boot_number: u64,
    /// Simulated time of the event.
    pub time: Duration,
    /// False once durable data on the broker's disk has been corrupted.
    pub disk_intact: bool,
    /// The event itself.
    pub event: &'a InternalBrokerEvent,
}
