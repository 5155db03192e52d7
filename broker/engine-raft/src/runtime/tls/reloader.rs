//! Loads changed TLS files, unless they would break something that works with the files in use.
//!
//! Open connections survive any change, so bad files would otherwise cause an outage only at some later reconnect.
//! A refusal is reconsidered in every pass, and a check that the files in use fail too never causes one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::UnixTime;
use wire::ids::BrokerId;

use super::context::{BrokerTlsContext, TlsProblem, connect_to_broker};
use super::credentials::{TlsCredentials, TlsPemContents};
use super::peer_trust::CertificateReport;
use super::verifiers::verify_server_chain;
use crate::runtime::net::Net;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The other brokers of the cluster.
pub trait TlsPeers: Sync {
    /// Returns their inter-broker addresses.
    fn peer_addresses(&self) -> BTreeMap<BrokerId, String>;

    /// Returns a broker's [`BrokerTlsContext::report`], or `None` if it does not provide one.
    fn request_certificates(&self, broker: BrokerId) -> BoxFuture<'_, Option<CertificateReport>>;
}

/// Keeps a [`BrokerTlsContext`] up to date with its files.
pub struct TlsReloader {
    tls: Arc<BrokerTlsContext>,
    net: Arc<dyn Net>,
    expects_peers: bool,
    /// The files as of the previous pass.
    seen: Option<TlsPemContents>,
    /// The peers' latest responses since the files changed, so that a peer's outage does not end a refusal.
    reports: BTreeMap<BrokerId, CertificateReport>,
}

impl TlsReloader {
    /// `net` is the network without TLS. `expects_peers` is true if the configuration names other brokers.
    pub fn new(tls: Arc<BrokerTlsContext>, net: Arc<dyn Net>, expects_peers: bool) -> Self {
        let seen = Some(tls.loaded.load().files.clone());
        Self { tls, net, expects_peers, seen, reports: BTreeMap::new() }
    }

    /// Checks the files once. They must be the same in two passes, because they may be replaced one by one.
    /// `hosts` are the names under which clients reach this broker.
    pub async fn run_pass(&mut self, peers: &dyn TlsPeers, hosts: &[String]) {
        // Blocking reads are acceptable here: the files are small and stay in the page cache.
        let (files, loaded) = ((self.tls.read_files)(), self.tls.loaded.load_full());
        let problem = match files {
            _ if files.as_ref().ok() != self.seen.as_ref() => {
                self.seen = files.ok();
                self.reports.clear();
                self.tls.pending.store(None);
                None
            }
            Err(error) => Some(TlsProblem::NotLoaded(error.to_string())),
            Ok(files) if files == loaded.files => {
                self.check_loaded(&loaded, peers).await.map(TlsProblem::Untrusted)
            }
            Ok(files) => self.load(files, &loaded, peers, hosts).await.err().map(TlsProblem::NotLoaded),
        };
        self.tls.certificate_log().prune_broker_capable(&self.tls.loaded.load().broker_roots);
        let previous = self.tls.problem.swap(problem.clone().map(Arc::new));
        match problem.filter(|problem| previous.as_deref() != Some(problem)) {
            Some(TlsProblem::NotLoaded(error)) => {
                tracing::warn!(%error, "failed to reload TLS certificates; keeping the previous ones");
            }
            Some(TlsProblem::Untrusted(error)) => {
                tracing::warn!(%error, "new TLS connections to other brokers will fail");
            }
            None => {}
        }
    }

    fn has_peers(&self, peers: &dyn TlsPeers) -> bool {
        self.expects_peers || !peers.peer_addresses().is_empty()
    }

    /// Updates `reports`, and returns the addresses of the peers that did not provide one.
    async fn ask(&mut self, peers: &dyn TlsPeers) -> BTreeMap<BrokerId, String> {
        let mut silent = peers.peer_addresses();
        self.reports.retain(|id, _| silent.contains_key(id));
        let requests =
            silent.keys().map(|&id| async move { Some((id, peers.request_certificates(id).await?)) });
        for (id, report) in join_all(requests).await.into_iter().flatten() {
            silent.remove(&id);
            self.reports.insert(id, report);
        }
        silent
    }

    async fn check_loaded(&mut self, loaded: &TlsCredentials, peers: &dyn TlsPeers) -> Option<String> {
        let problem = loaded.trust_problem().filter(|_| self.has_peers(peers))?;
        // A broker need not trust itself if the others do.
        self.ask(peers).await;
        let is_rejected = self.reports.values().any(|peer| peer.loaded.verify(&loaded.certificates).is_err());
        (is_rejected || self.reports.is_empty()).then_some(problem)
    }

    async fn load(
        &mut self,
        files: TlsPemContents,
        loaded: &TlsCredentials,
        peers: &dyn TlsPeers,
        hosts: &[String],
    ) -> Result<(), String> {
        let new = TlsCredentials::new(files).map_err(|error| error.to_string())?;
        let is_valid_now = |setting| loaded.date_problems().all(|(invalid, _)| invalid != setting);
        let date_problem =
            new.date_problems().find_map(|(setting, text)| is_valid_now(setting).then_some(text));
        let needs_trust = self.has_peers(peers) && loaded.trust_problem().is_none();
        // An expired certificate stops the brokers as well as the clients, so a missing host is then the lesser harm.
        let needs_host = loaded.host_problem(hosts).is_none() && loaded.date_problems().next().is_none();
        let problem = date_problem
            .or_else(|| new.trust_problem().filter(|_| needs_trust))
            .or_else(|| new.host_problem(hosts).filter(|_| needs_host));
        if let Some(problem) = problem {
            self.tls.pending.store(None);
            return Err(problem);
        }
        self.tls.pending.store(Some(Arc::new(new.certificates.clone())));
        self.check_against_peers(&new, peers).await?;
        self.tls.loaded.store(Arc::new(new));
        self.tls.pending.store(None);
        tracing::info!("reloaded TLS certificates; new connections will use them");
        Ok(())
    }

    async fn check_against_peers(
        &mut self,
        new: &TlsCredentials,
        peers: &dyn TlsPeers,
    ) -> Result<(), String> {
        let silent = self.ask(peers).await;
        let (own, mut reports) = (self.tls.report(), self.reports.clone());
        for (id, address) in &silent {
            // With this assumption, a broker that is down delays neither a renewal nor one step of a CA change.
            let assumed = || CertificateReport { loaded: own.loaded.clone(), pending: None };
            let has_conflict = own.conflict_with(*id, reports.entry(*id).or_insert_with(assumed)).is_some();
            if has_conflict && self.has_same_issuer(new, address).await {
                reports.remove(id);
            }
        }
        match own.find_conflict(&reports) {
            Some((id, reason)) if silent.contains_key(&id) => {
                Err(format!("{reason} (assumed, because broker {id} does not report its certificates)"))
            }
            Some((_, reason)) => Err(reason),
            None => Ok(()),
        }
    }

    /// Detects a peer that has restarted with the new CA, and that only the new files can reach.
    async fn has_same_issuer(&self, new: &TlsCredentials, address: &str) -> bool {
        let probe = async {
            let stream = self.net.connect(address, PROBE_TIMEOUT).await.ok()?;
            let stream = connect_to_broker(new.peer_connector.clone(), stream).await.ok()?;
            verify_server_chain(stream.get_ref().1.peer_certificates()?, &new.issuer, UnixTime::now()).ok()
        };
        matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Some(())))
    }
}
