//! The task that runs the failure detector, and derives this broker's service state from all measurements.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId};

use super::link_graph::{LinkGraph, NetworkPosition, ResponsiveBroker};
use super::report::{ConnectedMajority, LinkReport};
use super::startup_link_check::StartupLinkCheck;
use super::state::{ServiceSignals, ServiceState, WithdrawalCause};
use super::table::BrokenLink;
use super::withdrawal_policy::WithdrawalPolicy;
use crate::raft::peer::peer_registry::PeerTransportState;

/// A link is reported to operators once it has been broken for this many failure timeouts.
const LASTING_FAULT_TIMEOUTS: u32 = 2;

/// Evaluates the local broker once per heartbeat. It counts heartbeats instead of time, so that a paused process does not
/// blame its links. It takes no lock that is held during I/O.
pub(crate) struct ServiceMonitor {
    peers: Arc<PeerTransportState>,
    policy: WithdrawalPolicy,
    startup: StartupLinkCheck,
    /// The graph in which `local_majority` was found.
    searched_graph: Option<LinkGraph>,
    local_majority: Option<ConnectedMajority>,
    broken_for: BTreeMap<BrokenLink, Duration>,
}

impl ServiceMonitor {
    pub(crate) fn new(peers: Arc<PeerTransportState>) -> Self {
        let policy = WithdrawalPolicy::new(peers.config.dead_timeout);
        let startup = StartupLinkCheck::new(peers.config.dead_timeout);
        Self {
            peers,
            policy,
            startup,
            searched_graph: None,
            local_majority: None,
            broken_for: BTreeMap::new(),
        }
    }

    /// Never returns.
    pub(crate) async fn run(mut self) {
        let mut timer = self.peers.heartbeat_timer(false);
        loop {
            timer.tick().await;
            self.peers.failure_detector.sweep();
            let others = self.peers.other_brokers();
            let links = self.read_links(&others);
            if self.startup.is_running() && self.peers.has_joined() {
                self.confirm_links(links.as_ref().map(|(graph, _)| graph));
            }
            let withdrawal = links.and_then(|(graph, report)| self.evaluate_links(graph, report));
            let second_cluster =
                self.peers.has_formed_second_cluster().then_some(WithdrawalCause::SecondCluster);
            self.publish_state(&others, second_cluster.or(withdrawal));
        }
    }

    /// Returns the graph and this broker's own links, or `None` while the brokers exchange no link reports.
    fn read_links(&self, others: &[BrokerId]) -> Option<(LinkGraph, LinkReport)> {
        let (peers, detector, local) = (&self.peers, &self.peers.failure_detector, self.peers.local_id());
        let metadata =
            peers.groups.get(RaftGroupId::METADATA.0).filter(|_| peers.supports_link_reports())?.summary();
        let voters: BTreeSet<_> = metadata.voters().map(|(_, broker)| broker).collect();
        let brokers: BTreeSet<_> = others.iter().chain(&voters).copied().chain([local]).collect();
        let (is_controller, is_starting) = (metadata.is_leader, self.startup.is_running());
        let mut report = LinkReport { is_controller, is_starting, ..LinkReport::default() };
        let mut responsive = BTreeMap::new();
        for peer in brokers.iter().copied().filter(|peer| *peer != local) {
            let broken = detector.broken_directions(peer);
            report.broken_links.extend(broken.any().then_some((peer, broken)));
            if detector.is_responsive(peer) {
                let report = peers.service.current_report(peer);
                // A broker that is still joining reports no links, and must not pass for one whose links are intact.
                let state = if report.is_some() { peers.service_state(peer) } else { ServiceState::Dead };
                responsive.insert(peer, ResponsiveBroker { state, report: report.unwrap_or_default() });
            } else {
                peers.service.record_silence(peer);
            }
        }
        responsive
            .insert(local, ResponsiveBroker { state: peers.local_state(), report: Arc::new(report.clone()) });
        Some((LinkGraph { local, brokers, voters, responsive }, report))
    }

    /// Publishes the serving peers whose links have not worked in both directions yet. The controller always counts,
    /// because its report tells which other brokers serve.
    fn confirm_links(&mut self, graph: Option<&LinkGraph>) {
        let (peers, detector) = (&self.peers, &self.peers.failure_detector);
        let leader = peers.groups.get(RaftGroupId::METADATA.0).and_then(|metadata| metadata.summary().leader);
        let is_controller = |peer| leader.is_some_and(|(_, controller)| controller == peer);
        let is_confirmed = |peer| detector.has_two_way_link(peer) && peers.service.report(peer).is_some();
        let mut unconfirmed = BTreeSet::new();
        if let Some(graph) = graph {
            let serving = graph.brokers.iter().filter(|id| is_controller(**id) || graph.may_be_serving(**id));
            unconfirmed.extend(serving.filter(|id| **id != graph.local && !is_confirmed(**id)));
        }
        unconfirmed.iter().for_each(|peer| detector.monitor_closely(*peer));
        self.startup.record(&unconfirmed, peers.config.heartbeat_interval);
        unconfirmed.retain(|_| self.startup.is_running());
        *locked(&peers.service.unconfirmed_peers) = Some(unconfirmed);
    }

    /// Completes and publishes this broker's report. Returns why its links make it withdraw, if they do.
    fn evaluate_links(&mut self, graph: LinkGraph, report: LinkReport) -> Option<WithdrawalCause> {
        if self.searched_graph.as_ref() != Some(&graph) {
            self.local_majority = graph.find_local_majority();
        }
        let position = match graph.position(self.local_majority.as_ref()) {
            NetworkPosition::CutOff if self.peers.config.serves_without_quorum => NetworkPosition::Needed,
            position => position,
        };
        let withdrawal = self.policy.record(position, self.peers.config.heartbeat_interval);
        *locked(&self.peers.service.local_report) =
            LinkReport { withdrawal, majority: self.local_majority.clone(), ..report }.encode();
        self.track_broken_links(&graph);
        self.monitor_disputed_peers(&graph);
        self.searched_graph = Some(graph);
        withdrawal
    }

    /// Publishes the links that stay broken. Until all brokers have noticed a death or a start, it looks like one.
    fn track_broken_links(&mut self, graph: &LinkGraph) {
        let config = self.peers.config;
        let duration =
            |link| self.broken_for.get(&link).copied().unwrap_or_default() + config.heartbeat_interval;
        self.broken_for = graph.broken_links().into_iter().map(|link| (link, duration(link))).collect_map();
        let lasting =
            self.broken_for.iter().filter(|(_, time)| **time >= config.dead_timeout * LASTING_FAULT_TIMEOUTS);
        *locked(&self.peers.service.broken_links) = lasting.map(|(link, _)| *link).collect();
    }

    /// Confirms the reports of other brokers with the short timeout, also between brokers that share no partition.
    fn monitor_disputed_peers(&self, graph: &LinkGraph) {
        let disputed: BTreeSet<_> = if graph.is_disputed() {
            graph.responsive.keys().copied().collect()
        } else {
            self.broken_for.keys().flat_map(|link| [link.from, link.to]).collect()
        };
        disputed.into_iter().for_each(|peer| self.peers.failure_detector.monitor_closely(peer));
    }

    fn publish_state(&self, others: &[BrokerId], network_withdrawal: Option<WithdrawalCause>) {
        let peers = &self.peers;
        let stable_peers = others.iter().filter(|peer| peers.failure_detector.is_stable(**peer)).count();
        let identity = peers.identity().borrow().clone();
        let state = ServiceState::from_signals(&ServiceSignals {
            identity: Some(&identity),
            network_withdrawal,
            is_slow: peers.performance.local().demotion.is_some(),
            has_stable_links: 2 * stable_peers >= others.len(),
        });
        if state == peers.local_state() {
            return;
        }
        let previous = peers.service.local_state.send_replace(state);
        match (state.withdrawal(), previous.withdrawal()) {
            (Some(cause), _) => {
                tracing::warn!(?cause, "this broker withdraws, and sends its clients to other brokers")
            }
            (None, Some(_)) => tracing::info!("this broker serves clients again"),
            (None, None) => {}
        }
        peers.failure_detector.notify_changed();
    }
}
