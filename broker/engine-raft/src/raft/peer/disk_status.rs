//! The state of a broker's disk, as the broker announces it to its peers.

/// The state of a broker's disk. The discriminants are sent in the handshake.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskStatus {
    /// The disk works.
    #[default]
    Normal = 0,
    /// A recent write took seconds. The broker keeps its leaderships, but does not get its preferred ones back.
    Slow = 1,
    /// Reads keep failing. The broker replicates, but transfers its leaderships.
    Unreadable = 2,
    /// A write hangs, and the broker has withdrawn from the cluster.
    Hung = 3,
    /// The broker replicates again, but stays withdrawn until its disk has been fast for a while.
    Recovering = 4,
}

impl DiskStatus {
    /// Returns true if peers treat the broker as dead, and it rejects clients. A leadership transfer would not
    /// suffice: a replica that cannot store a vote never learns of its successor, and would misdirect clients.
    #[must_use]
    pub fn is_withdrawn(self) -> bool {
        matches!(self, Self::Hung | Self::Recovering)
    }

    pub(super) fn from_code(code: u8) -> Self {
        let known = [Self::Slow, Self::Unreadable, Self::Hung, Self::Recovering];
        known.into_iter().find(|status| *status as u8 == code).unwrap_or_default()
    }
}
