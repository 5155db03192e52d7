//! The checks behind the readiness and startup probes.

use engine::metadata::image::BrokerState;
use engine::raft::PeerLiveness;

use crate::Api;
use crate::cluster::planned_stop::DRAINING_REASON;

impl Api {
    /// Whether clients should be sent here: `Err` says why not.
    ///
    /// # Errors
    /// A human-readable reason why the broker is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        self.check_serving()?;
        if self.access.is_leaving() {
            return Err("the broker is about to stop".to_owned());
        }
        match self.access.deps().metadata.quorum().describe_problem() {
            // A broker that serves without a metadata quorum cannot change topics, but produce and fetch still
            // work. They would stop as well if every broker reported that it is not ready.
            Some(problem) if !self.hosts_available_partition() => Err(problem),
            _ => Ok(()),
        }
    }

    /// Returns true if, as seen from this broker, at least one local partition has a reachable leader and a
    /// reachable majority of its voters.
    fn hosts_available_partition(&self) -> bool {
        let groups = &self.access.deps().groups;
        let is_reachable =
            |broker| broker == self.access.broker_id || groups.peers().liveness(broker) != PeerLiveness::Dead;
        self.access.deps().partitions.all().iter().any(|replica| {
            groups.status(replica.group()).is_some_and(|status| {
                let voters = status.members.iter().filter(|member| member.is_voter);
                let reachable = voters.clone().filter(|member| is_reachable(member.broker)).count();
                status.leader.is_some_and(|(_, leader)| is_reachable(leader))
                    && reachable > voters.count() / 2
            })
        })
    }

    /// Checks whether this broker itself can serve requests.
    pub(crate) fn check_serving(&self) -> Result<(), String> {
        if self.access.is_stopping() || self.access.deps().groups.peers().declines_leadership() {
            return Err("the broker is stopping".to_owned());
        }
        self.startup()?;
        self.access.check_not_withdrawn().map_err(|error| error.message)?;
        if !self.access.deps().metadata.is_joined() {
            return Err("the broker has not rejoined its cluster yet".to_owned());
        }
        let image = self.access.deps().metadata.image();
        match image.broker(self.access.broker_id).map(|entry| entry.state()) {
            Some(BrokerState::Alive) if !self.access.deps().partitions.is_ready() => {
                Err("the broker is still opening its replicas".to_owned())
            }
            None => Err("the broker is not registered in its cluster yet".to_owned()),
            Some(BrokerState::Fenced) => {
                Err("the broker is fenced: the cluster considers it dead".to_owned())
            }
            Some(BrokerState::Draining) => self.check_links_confirmed().and(Err(DRAINING_REASON.to_owned())),
            Some(BrokerState::Alive) => self.check_links_confirmed(),
        }
    }

    fn check_links_confirmed(&self) -> Result<(), String> {
        match self.access.deps().groups.peers().unconfirmed_peers().first() {
            None => Ok(()),
            Some(peer) => Err(format!(
                "the broker has started, but its link to broker {peer} does not work in both directions yet"
            )),
        }
    }

    /// Whether the start is over: storage recovered, cluster joined.
    ///
    /// # Errors
    /// A human-readable reason why startup is not complete.
    pub fn startup(&self) -> Result<(), String> {
        if self.access.deps().metadata.image().is_formed() {
            Ok(())
        } else {
            Err(format!("the broker has not joined a cluster yet: {}", self.access.join_wait_reason()))
        }
    }
}
