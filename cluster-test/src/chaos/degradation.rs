//! Faults that make a running broker slow. Chaos rounds and the `faults` benchmark suite share them.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::fabric::{ClusterWithFaultNetwork, LinkEndpoint, LinkShaping, LinkState};

/// The delay of slow links in each direction.
const LINK_DELAY_MS: u32 = 150;

/// A fault that can be switched on and off while the broker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Degradation {
    /// Every fsync takes this many milliseconds longer.
    SlowFsync(u32),
    /// No fsync returns.
    HungFsync,
    /// Every modification of the broker's file system blocks. Requires a disk image.
    FrozenFileSystem,
    /// The process is suspended with SIGSTOP.
    Stopped,
    /// The traffic to and from the other brokers is delayed by 150 ms each way.
    SlowLinks,
}

/// The periods in which a [`Degradation`] is active.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DutyCycle {
    /// All the time.
    Constant,
    /// For 3 of every 5 seconds.
    Intermittent,
    /// For 400 of every 450 ms, which stays below the timeout of the failure detector.
    Starvation,
}

impl Degradation {
    /// Switches the fault on or off for one broker.
    ///
    /// # Errors
    /// Fails if the fabric does not support the fault.
    pub fn set_active(self, fabric: &mut ClusterWithFaultNetwork, id: u32, is_active: bool) -> Result<()> {
        match self {
            Self::SlowFsync(delay_ms) => fabric.set_fsync_delay(id, if is_active { delay_ms } else { 0 }),
            Self::HungFsync => Self::SlowFsync(u32::MAX).set_active(fabric, id, is_active),
            Self::FrozenFileSystem => fabric.set_disk_frozen(id, is_active),
            Self::Stopped if is_active => Ok(fabric.cluster.pause(id)?),
            Self::Stopped => Ok(fabric.cluster.resume(id)?),
            Self::SlowLinks => {
                let target = LinkEndpoint::Broker(id);
                let peers = fabric.cluster.ids().filter(|peer| *peer != id).map(LinkEndpoint::Broker);
                let links = peers.flat_map(|peer| [(peer, target), (target, peer)]);
                let slow =
                    LinkState::Shaped(LinkShaping { delay_ms: LINK_DELAY_MS, ..LinkShaping::default() });
                fabric.set_links(links, if is_active { slow } else { LinkState::Healthy })
            }
        }
    }
}

impl DutyCycle {
    /// Switches an active fault off and on until `end` completes. The caller must then switch it off.
    ///
    /// # Errors
    /// Returns the first error of `set_active`.
    pub async fn run_until(
        self,
        end: impl Future<Output = ()>,
        set_active: impl FnMut(bool) -> Result<()>,
    ) -> Result<()> {
        tokio::select! {
            () = end => Ok(()),
            result = self.repeat(set_active) => result,
        }
    }

    async fn repeat(self, mut set_active: impl FnMut(bool) -> Result<()>) -> Result<()> {
        let (active_ms, inactive_ms) = match self {
            Self::Constant => return std::future::pending().await,
            Self::Intermittent => (3_000, 2_000),
            Self::Starvation => (400, 50),
        };
        loop {
            sleep(Duration::from_millis(active_ms)).await;
            set_active(false)?;
            sleep(Duration::from_millis(inactive_ms)).await;
            set_active(true)?;
        }
    }
}
