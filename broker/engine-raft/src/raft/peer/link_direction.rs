//! Detects a link that works in only one direction.
//!
//! Each broker sends its requests on connections that it opens itself. A stateful firewall or a wrong address breaks
//! the connections of only one of two brokers, and both keep receiving frames on the others.

use std::time::Duration;

/// A direction is broken once it has been silent for this many failure timeouts while the other one delivered. With
/// default settings, a silent connection is closed after about the same time.
pub(crate) const ONE_WAY_TIMEOUTS: u32 = 3;

/// The broker that has opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkDirection {
    /// This broker.
    Outbound,
    /// The peer.
    Inbound,
}

/// The directions in which the link to a peer is broken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BrokenDirections {
    pub(crate) outbound: bool,
    pub(crate) inbound: bool,
}

impl BrokenDirections {
    pub(crate) const BOTH: Self = Self { outbound: true, inbound: true };

    pub(crate) fn any(self) -> bool {
        self.outbound || self.inbound
    }
}

/// Measures the silence of each direction of one link. Only a frame repairs a broken direction.
#[derive(Debug, Default)]
pub(super) struct OneWayLinkDetector {
    /// By [`LinkDirection`].
    silences: [Duration; 2],
    has_heartbeat: [bool; 2],
    broken: BrokenDirections,
}

impl OneWayLinkDetector {
    pub(super) fn broken(&self) -> BrokenDirections {
        self.broken
    }

    /// Returns true if both directions are known to work, and not merely too new to count as broken.
    pub(super) fn is_two_way(&self) -> bool {
        self.has_heartbeat == [true; 2] && !self.broken.any()
    }

    pub(super) fn record_heartbeat(&mut self, direction: LinkDirection) {
        self.has_heartbeat[direction as usize] = true;
    }

    /// Returns true if the direction was broken until now.
    pub(super) fn record_frame(&mut self, direction: LinkDirection) -> bool {
        self.silences[direction as usize] = Duration::ZERO;
        std::mem::take(match direction {
            LinkDirection::Outbound => &mut self.broken.outbound,
            LinkDirection::Inbound => &mut self.broken.inbound,
        })
    }

    /// Counts an `interval` in which the peer was responsive. Returns true if a direction has become broken.
    pub(super) fn advance(&mut self, interval: Duration, failure_timeout: Duration) -> bool {
        let previous = self.broken;
        self.silences = self.silences.map(|silence| silence + interval);
        let [outbound, inbound] = self.silences.map(|silence| silence >= failure_timeout * ONE_WAY_TIMEOUTS);
        self.broken.outbound |= outbound;
        self.broken.inbound |= inbound;
        self.broken != previous
    }

    /// Gives both directions their full time again.
    pub(super) fn restart_timers(&mut self) {
        self.silences = Default::default();
    }
}
