//! The nemesis: injects the planned faults into a cluster, reverts them, and detects brokers that exit
//! unexpectedly.
//!
//! Every fault is reported as installed, skipped (with the reason) or indeterminate (with the error). A
//! broker that exits unexpectedly is a finding, just like an anomaly in the history.

mod acts;
mod earlier;
mod links;
mod revive;
mod storage;
mod tracer;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Result;
use engine::runtime::Random;
use verify::history::{FaultOutcome, Recorder};

use self::earlier::Earlier;
use self::tracer::Tracer;
use super::fabric::{End, Fabric};
use super::fault::{Act, Fault};
use super::report::FaultReport;
use super::topic_probe::Layout;

/// The action that reverts a fault.
#[derive(Debug, Default)]
enum Undo {
    /// The fault is already over or was never injected.
    #[default]
    Nothing,
    Start(Vec<u32>),
    Resume(u32),
    Mend(Vec<(End, End)>),
    Plug(u32),
    Detach(Tracer),
    Remove(u32, PathBuf),
    SetClock(u32),
    SetBack(Earlier),
}

/// Error for a fault that was not injected, with the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Skipped(String);

/// Injects and reverts the faults of one round.
#[derive(Debug)]
pub(super) struct Nemesis {
    brokers: u32,
    random: Random,
    recorder: Recorder,
    /// Brokers that are down because of a fault.
    down: BTreeSet<u32>,
    /// Brokers whose disk is failing or full, and which are therefore allowed to exit.
    excused: BTreeSet<u32>,
    /// The only broker whose files were corrupted in this round. No other broker may be corrupted, because
    /// the others hold the only intact copies.
    rotten: Option<u32>,
    /// The action that reverts the current fault.
    undo: Undo,
    /// Violations by brokers, such as exiting unexpectedly or failing to restart.
    pub(super) findings: Vec<String>,
}

impl Nemesis {
    /// Creates a nemesis for a cluster of `brokers` running brokers. It records every fault in the history.
    pub(super) fn new(brokers: u32, seed: u64, recorder: Recorder) -> Self {
        Self {
            brokers,
            random: Random::from_seed(seed),
            recorder,
            down: BTreeSet::new(),
            excused: BTreeSet::new(),
            rotten: None,
            undo: Undo::Nothing,
            findings: Vec::new(),
        }
    }

    /// Injects a fault. `layout` is the state of the cluster immediately before. The caller must fill in the
    /// start time and duration of the returned report.
    pub(super) async fn strike(
        &mut self,
        fabric: &mut Fabric,
        layout: &Layout,
        fault: &Fault,
    ) -> FaultReport {
        self.undo = Undo::Nothing;
        let able = fault.needs().map_or(Ok(()), |ability| fabric.can(ability));
        let victim = able.and_then(|()| fault.victim.as_ref().map(|victim| layout.find(victim)).transpose());
        let (target, done) = match &victim {
            Err(why) => (String::new(), Err(Skipped(why.clone()).into())),
            Ok(Some(id)) => (format!("broker {id}"), self.act(fabric, layout, fault.act, &[*id]).await),
            Ok(None) => {
                let all: Vec<u32> = (1..=self.brokers).collect();
                ("all".to_owned(), self.act(fabric, layout, fault.act, &all).await)
            }
        };
        let (outcome, detail) = match done {
            Ok(detail) => (FaultOutcome::Installed, detail),
            Err(error) if error.is::<Skipped>() => (FaultOutcome::Skipped, error.to_string()),
            Err(error) => (FaultOutcome::Indeterminate, format!("{error:#}")),
        };
        let lonely = match (outcome, fault.act, victim) {
            (FaultOutcome::Installed, Act::Links(cut, _), Ok(Some(id))) => {
                links::lonely(cut, id, self.brokers)
            }
            _ => BTreeSet::new(),
        };
        self.recorder.fault(fault.kind, target.as_str(), outcome, detail.as_str());
        let quorum = fault.leaves_a_quorum();
        FaultReport { kind: fault.kind, target, outcome, detail, lonely, quorum, from_ms: 0, ms: 0 }
    }

    /// Reverts the current fault and appends any details to its report.
    pub(super) async fn lift(&mut self, fabric: &mut Fabric, strike: &mut FaultReport) -> Result<()> {
        let undo = std::mem::take(&mut self.undo);
        if matches!(undo, Undo::Nothing) {
            return Ok(());
        }
        self.recorder.fault("lift", strike.target.as_str(), FaultOutcome::Installed, strike.kind);
        let note = self.revert(fabric, undo).await?;
        strike.detail = format!("{} {note}", strike.detail).trim().to_owned();
        Ok(())
    }

    /// Reverts all remaining faults, so that every broker is running and every link is healthy.
    pub(super) async fn heal(&mut self, fabric: &mut Fabric) -> Result<()> {
        fabric.heal()?;
        self.watch(fabric)?;
        let down: Vec<u32> = self.down.iter().copied().collect();
        self.bring_up(fabric, &down).await?;
        self.recorder.fault("heal", "all", FaultOutcome::Installed, "");
        Ok(())
    }
}
