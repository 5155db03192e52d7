//! The state of its links that a broker reports in every heartbeat.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf as _, BufMut as _, Bytes, TryGetError};
use wire::ids::BrokerId;

use super::state::WithdrawalCause;
use crate::raft::peer::link_direction::BrokenDirections;

/// The feature level from which heartbeats carry a `LinkReport`, and brokers withdraw because of their links.
pub const LINK_REPORTS_LEVEL: u32 = 16;

/// A broker's view of the network. Integers are little-endian.
///
/// | bytes | field |
/// |---|---|
/// | 1 | the cause of a withdrawal: 0 for none, 1 for no quorum, 2 for a broken link |
/// | 1 | 1 if the broker leads the metadata group |
/// | 4 | the number of broken links |
/// | 6 each | the peer's ID, 1 if the outbound direction is broken, and 1 if the inbound direction is |
/// | 4 | the size of the majority; 0 if there is none |
/// | 4 | its penalty |
/// | 4 | the number of brokers that it excludes |
/// | 4 each | their IDs |
/// | 0 or 1 | a 1 if the broker is starting |
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LinkReport {
    pub(crate) withdrawal: Option<WithdrawalCause>,
    pub(super) is_controller: bool,
    /// The broker has not confirmed its links since its start. Older releases ignore this.
    pub(super) is_starting: bool,
    pub(crate) broken_links: BTreeMap<BrokerId, BrokenDirections>,
    /// The best majority that includes the broker.
    pub(super) majority: Option<ConnectedMajority>,
}

/// Brokers that all have intact links to each other, and include a majority of the metadata voters. A greater value is a
/// better majority: it is larger, has a lower penalty, or excludes higher IDs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnectedMajority {
    pub(super) size: u32,
    /// The disruption that serving from these brokers would cause.
    pub(super) penalty: Reverse<u32>,
    /// The other brokers of the cluster. Unlike a list of the members, this is empty in a healthy cluster.
    pub(super) excluded: BTreeSet<BrokerId>,
}

impl LinkReport {
    pub(crate) fn encode(&self) -> Bytes {
        let cause = match self.withdrawal {
            // The handshake announces a hung disk.
            None | Some(WithdrawalCause::HungDisk | WithdrawalCause::SecondCluster) => 0,
            Some(WithdrawalCause::NoQuorum) => 1,
            Some(WithdrawalCause::BrokenLink) => 2,
        };
        let mut out = vec![cause, u8::from(self.is_controller)];
        out.put_u32_le(u32::try_from(self.broken_links.len()).unwrap_or(u32::MAX));
        for (peer, broken) in &self.broken_links {
            out.put_u32_le(peer.0);
            out.put_slice(&[broken.outbound, broken.inbound].map(u8::from));
        }
        let ConnectedMajority { size, penalty, excluded } = self.majority.clone().unwrap_or_default();
        out.put_u32_le(size);
        out.put_u32_le(penalty.0);
        out.put_u32_le(u32::try_from(excluded.len()).unwrap_or(u32::MAX));
        excluded.iter().for_each(|broker| out.put_u32_le(broker.0));
        out.extend(self.is_starting.then_some(1));
        out.into()
    }

    /// Fails if the bytes are too short. Trailing bytes come from later versions and are ignored.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, TryGetError> {
        let withdrawal = match bytes.try_get_u8()? {
            0 => None,
            1 => Some(WithdrawalCause::NoQuorum),
            _ => Some(WithdrawalCause::BrokenLink),
        };
        let is_controller = bytes.try_get_u8()? == 1;
        let (mut broken_links, mut excluded) = (BTreeMap::new(), BTreeSet::new());
        for _ in 0..bytes.try_get_u32_le()? {
            let peer = BrokerId(bytes.try_get_u32_le()?);
            let (outbound, inbound) = (bytes.try_get_u8()? == 1, bytes.try_get_u8()? == 1);
            broken_links.insert(peer, BrokenDirections { outbound, inbound });
        }
        let (size, penalty) = (bytes.try_get_u32_le()?, Reverse(bytes.try_get_u32_le()?));
        for _ in 0..bytes.try_get_u32_le()? {
            excluded.insert(BrokerId(bytes.try_get_u32_le()?));
        }
        let majority = (size > 0).then_some(ConnectedMajority { size, penalty, excluded });
        Ok(Self { withdrawal, is_controller, is_starting: bytes.first() == Some(&1), broken_links, majority })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GOLDEN: [u8; 28] =
        [2, 1, 1, 0, 0, 0, 3, 0, 0, 0, 1, 0, 4, 0, 0, 0, 5, 0, 0, 0, 1, 0, 0, 0, 6, 1, 0, 0];

    #[test]
    fn encoding_matches_golden_bytes() {
        let report = LinkReport {
            withdrawal: Some(WithdrawalCause::BrokenLink),
            is_controller: true,
            is_starting: false,
            broken_links: [(BrokerId(3), BrokenDirections { outbound: true, inbound: false })].into(),
            majority: Some(ConnectedMajority {
                size: 4,
                penalty: Reverse(5),
                excluded: [BrokerId(0x106)].into(),
            }),
        };
        assert_eq!(report.encode()[..], GOLDEN);
        let starting = LinkReport { is_starting: true, ..report.clone() };
        assert_eq!(starting.encode()[..], [&GOLDEN[..], &[1]].concat());
        assert_eq!(LinkReport::decode(&starting.encode()), Ok(starting));
        assert_eq!(LinkReport::decode(&[&GOLDEN[..], &[9]].concat()), Ok(report));
        assert!((0..GOLDEN.len()).all(|length| LinkReport::decode(&GOLDEN[..length]).is_err()));
    }

    proptest! {
        #[test]
        fn changed_bytes_are_rejected_or_survive_a_round_trip(index in 0..GOLDEN.len(), byte: u8) {
            let mut bytes = GOLDEN;
            bytes[index] = byte;
            if let Ok(report) = LinkReport::decode(&bytes) {
                prop_assert_eq!(LinkReport::decode(&report.encode()), Ok(report));
            }
        }
    }
}
