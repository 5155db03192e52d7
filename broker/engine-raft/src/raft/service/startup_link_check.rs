//! Keeps a starting broker from counting as ready until its links to the serving brokers have worked in both directions.
//!
//! A peer can keep an outdated address for a while. The link only counts as broken after a few seconds, in which an
//! operator could stop the next broker.

use std::collections::BTreeSet;
use std::time::Duration;

use wire::ids::BrokerId;

use super::withdrawal_policy::WITHDRAWAL_TIMEOUTS;
use crate::raft::peer::link_direction::ONE_WAY_TIMEOUTS;

/// After this many failure timeouts, a broken link has made one of its ends withdraw, unless the cluster needs both.
const MAX_WAIT_TIMEOUTS: u32 = ONE_WAY_TIMEOUTS + WITHDRAWAL_TIMEOUTS + 3;

#[derive(Debug)]
pub(super) struct StartupLinkCheck {
    /// Zero once the check has ended.
    remaining: Duration,
}

impl StartupLinkCheck {
    pub(super) fn new(failure_timeout: Duration) -> Self {
        Self { remaining: failure_timeout * MAX_WAIT_TIMEOUTS }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.remaining.is_zero()
    }

    /// Records the serving peers whose links were unconfirmed during one `interval` after the broker had joined.
    pub(super) fn record(&mut self, unconfirmed: &BTreeSet<BrokerId>, interval: Duration) {
        self.remaining =
            if unconfirmed.is_empty() { Duration::ZERO } else { self.remaining.saturating_sub(interval) };
    }
}
