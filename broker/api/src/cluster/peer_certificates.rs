//! Tells a broker whether its peers and its clients would accept its new TLS files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engine::raft::HTTP_LISTENER;
use engine::runtime::{CertificateReport, TlsPeers};
use futures::future::BoxFuture;
use wire::collect_map::CollectMap;
use wire::ids::BrokerId;

use crate::Api;
use crate::routing::peer_rpc::{PEER_RPC_TIMEOUT, PeerHandlers, PeerMethod};

const CERTIFICATES: PeerMethod<CertificatesRequest, CertificateReport> = PeerMethod::bulk(44);

#[derive(prost::Message)]
struct CertificatesRequest {}

pub(super) fn register(handlers: &mut PeerHandlers<Api>) {
    handlers.add(CERTIFICATES, |api, _| async move {
        // The empty report of a broker without TLS conflicts with no change.
        Ok(api.access.deps().tls.as_ref().map(|tls| tls.report()).unwrap_or_default())
    });
}

impl Api {
    /// Returns the advertised hosts against which clients verify this broker's certificate. HTTP is often behind a
    /// proxy with its own certificate, and an unused listener advertises a loopback address, so neither counts.
    pub fn certificate_hosts(&self) -> Vec<String> {
        let image = self.access.deps().metadata.image();
        let listeners =
            image.broker(self.access.broker_id).into_iter().flat_map(|broker| broker.listeners.iter());
        let hosts: BTreeSet<&str> = (listeners.filter(|(name, _)| *name != HTTP_LISTENER))
            .filter_map(|(_, address)| Some(address.rsplit_once(':')?.0.trim_matches(['[', ']'])))
            .filter(|host| !host.parse().is_ok_and(|address: IpAddr| address.is_loopback()))
            .collect();
        hosts.into_iter().map(str::to_owned).collect()
    }
}

impl TlsPeers for Api {
    fn peer_addresses(&self) -> BTreeMap<BrokerId, String> {
        let image = self.access.deps().metadata.image();
        let peers = image.brokers.iter().filter(|(id, _)| **id != self.access.broker_id);
        peers.map(|(id, broker)| (*id, broker.registration.peer.clone())).collect_map()
    }

    fn request_certificates(&self, broker: BrokerId) -> BoxFuture<'_, Option<CertificateReport>> {
        Box::pin(async move {
            let request = CertificatesRequest {};
            self.routing.call_peer_with_timeout(broker, CERTIFICATES, &request, PEER_RPC_TIMEOUT).await.ok()
        })
    }
}
