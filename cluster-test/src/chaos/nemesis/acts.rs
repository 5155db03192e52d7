//! Implements the injection and the reversal of each fault action.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use local_cluster::supervise::{ProcessState, http_get};
use tokio::time::Instant;

use super::earlier::Earlier;
use super::links::broken;
use super::storage::Files;
use super::tracer::{Syncs, Tracer};
use super::{Nemesis, Skipped, Undo, storage};
use crate::chaos::fabric::{Fabric, LinkState};
use crate::chaos::fault::Act;
use crate::chaos::topic_probe::Layout;

/// Maximum time for a broker to exit after a failed sync.
const ENDS_WITHIN: Duration = Duration::from_secs(15);
/// Maximum time for a broker to observe a clock jump. Its cached offset can be up to a second old.
const SEES_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Minimum free disk space that a broker needs to keep running: its log must be able to grow by one file.
const CAN_LIVE_WITH: u64 = 40 << 20;

impl Nemesis {
    /// Applies `action` to the brokers in `ids`, which is either one broker or all of them, and returns
    /// details for the report. After an error other than [`FaultSkipped`], it is unknown whether the fault
    /// took effect. `self.undo` reverts it in either case.
    pub(super) async fn act(
        &mut self,
        fabric: &mut Fabric,
        layout: &Layout,
        act: Act,
        ids: &[u32],
    ) -> Result<String> {
        let id = ids.first().copied().unwrap_or_default();
        match act {
            Act::Kill => self.end(fabric, ids).await?,
            Act::PowerCut => {
                self.down.extend(ids);
                self.undo = Undo::Start(ids.to_vec());
                fabric.cut_power(ids).await?;
            }
            Act::RollingRestart => {
                self.undo = Undo::Start(ids.to_vec());
                self.restart_in_turn(fabric, ids).await?;
                self.undo = Undo::Nothing;
            }
            Act::RollBack => {
                self.end(fabric, ids).await?;
                let earlier = Earlier::copy(fabric, ids)?;
                self.bring_up(fabric, ids).await?;
                self.undo = Undo::SetBack(earlier);
            }
            Act::Pause => {
                self.undo = Undo::Resume(id);
                fabric.cluster.pause(id)?;
            }
            Act::Unplug => {
                self.undo = Undo::Plug(id);
                fabric.plug(id, false)?;
            }
            Act::SyncError => self.fail_syncs(fabric, id).await?,
            Act::SlowSync(ms) => {
                self.undo = Undo::Detach(trace(fabric, id, Syncs::Slow(ms)).await?);
                return Ok(format!("{ms} ms per sync"));
            }
            Act::DiskFull(left) => {
                let ballast = storage::fill(&fabric.data_dir(id)?, left)
                    .map_err(|error| Skipped(format!("{error:#}")))?;
                if left < CAN_LIVE_WITH {
                    self.excused.insert(id);
                }
                self.undo = Undo::Remove(id, ballast);
                return Ok(format!("{left} bytes free"));
            }
            Act::ClockJump(seconds) => {
                self.undo = Undo::SetClock(id);
                fabric.clocks.get(&id).context("the broker has no adjustable clock")?.set(seconds)?;
                sees_jump(fabric, id, seconds).await?;
                return Ok(format!("by {seconds} s"));
            }
            Act::BitFlip | Act::BitFlipLive => {
                return self.flip(fabric, layout, id, act == Act::BitFlip).await;
            }
            Act::Links(cut, state) => {
                let links = broken(cut, id, self.brokers);
                self.undo = Undo::Mend(links.clone());
                let count = links.len();
                fabric.set_links(links, state)?;
                return Ok(format!("{} on {count} links", tell(state)));
            }
        }
        Ok(String::new())
    }

    /// Kills the brokers. They are restarted when the fault ends.
    pub(super) async fn end(&mut self, fabric: &mut Fabric, ids: &[u32]) -> Result<()> {
        self.down.extend(ids);
        self.undo = Undo::Start(ids.to_vec());
        for id in ids {
            fabric.cluster.kill(*id).await?;
        }
        Ok(())
    }

    async fn fail_syncs(&mut self, fabric: &mut Fabric, id: u32) -> Result<()> {
        self.excused.insert(id);
        self.undo = Undo::Start(vec![id]);
        let tracer = trace(fabric, id, Syncs::Fail).await?;
        let until = Instant::now() + ENDS_WITHIN;
        let ended = loop {
            match fabric.cluster.state(id)? {
                ProcessState::Exited { how, code } => break Some((how, code)),
                _ if Instant::now() >= until => break None,
                _ => tokio::time::sleep(LOOK_EVERY).await,
            }
        };
        match ended {
            Some((_, Some(1))) => {}
            Some((how, _)) => self
                .findings
                .push(format!("broker {id} exited with {how} after a failed sync, expected exit code 1")),
            None if tracer.has_injected() => {
                self.findings
                    .push(format!("broker {id} kept running for {ENDS_WITHIN:?} after a failed sync"));
            }
            None => bail!("broker {id} did not sync within {ENDS_WITHIN:?}"),
        }
        // The broker has exited or is about to be killed, so the tracer does not need to detach cleanly.
        drop(tracer);
        self.end(fabric, &[id]).await
    }

    /// Flips bits in the files of one broker. If `stopped` is set, the broker is killed first; otherwise it
    /// keeps running.
    async fn flip(&mut self, fabric: &mut Fabric, layout: &Layout, id: u32, stopped: bool) -> Result<String> {
        if let Some(why) = layout.unsettled() {
            bail!(Skipped(format!("the other replicas may not have all of the broker's data: {why}")));
        }
        let id = *self.rotten.get_or_insert(id);
        let files = if stopped {
            self.end(fabric, &[id]).await?;
            Files::All
        } else {
            Files::Cached
        };
        let count = self.random.range(1..4);
        let flips = storage::flip_bits(&fabric.data_dir(id)?, files, count, &self.random)?;
        let told: Vec<String> = flips.iter().map(ToString::to_string).collect();
        Ok(format!("broker {id}: {}", told.join(", ")))
    }

    /// Reverts a fault and returns details for the report.
    pub(super) async fn revert(&mut self, fabric: &mut Fabric, undo: Undo) -> Result<String> {
        match undo {
            Undo::Nothing => {}
            Undo::Start(ids) => return self.bring_up(fabric, &ids).await,
            Undo::Resume(id) => fabric.cluster.resume(id)?,
            Undo::Mend(links) => fabric.set_links(links, LinkState::Whole)?,
            Undo::Plug(id) => fabric.plug(id, true)?,
            Undo::Detach(tracer) => tracer.detach().await?,
            Undo::Remove(id, path) => {
                std::fs::remove_file(&path)
                    .with_context(|| format!("failed to remove {}", path.display()))?;
                return self.revive_if_ended(fabric, id).await;
            }
            Undo::SetBack(earlier) => return self.set_back(fabric, &earlier).await,
            Undo::SetClock(id) => fabric.clocks.get(&id).map_or(Ok(()), |clock| clock.set(0))?,
        }
        Ok(String::new())
    }
}

async fn trace(fabric: &Fabric, id: u32, syncs: Syncs) -> Result<Tracer> {
    Tracer::attach(fabric.pid(id)?.with_context(|| format!("broker {id} is not running"))?, syncs).await
}

/// Waits until the wall clock time that a broker reports is offset by about `seconds`.
async fn sees_jump(fabric: &Fabric, id: u32, seconds: i64) -> Result<()> {
    let until = Instant::now() + SEES_WITHIN;
    loop {
        let off = clock_error_ms(fabric, id).await.unwrap_or_default();
        if (off - seconds * 1_000).abs() < 10_000 {
            return Ok(());
        }
        if Instant::now() >= until {
            bail!(
                "broker {id} did not observe the clock jump: its clock offset is {off} ms (libfaketime has \
                 no effect on a static binary)"
            );
        }
        tokio::time::sleep(LOOK_EVERY * 5).await;
    }
}

/// Returns the offset of a broker's wall clock from the real time, in milliseconds.
async fn clock_error_ms(fabric: &Fabric, id: u32) -> Option<i64> {
    let answer = http_get(fabric.cluster.addresses(id).ok()?.http, "/health", SEES_WITHIN).await.ok()?;
    let document: serde_json::Value = serde_json::from_str(&answer.body).ok()?;
    let told = humantime::parse_rfc3339(document.get("timestamp")?.as_str()?).ok()?;
    let told = told.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis();
    Some(i64::try_from(told).ok()? - client::Clock::system().now_ms())
}

fn tell(state: LinkState) -> String {
    match state {
        LinkState::Whole => "healthy".to_owned(),
        LinkState::BlackHole => "black hole".to_owned(),
        LinkState::Reset => "reset".to_owned(),
        LinkState::Held => "held".to_owned(),
        LinkState::Shaped(shape) => {
            format!("{}±{} ms delay, {}‰ packet loss", shape.delay_ms, shape.jitter_ms, shape.loss_permille)
        }
    }
}
