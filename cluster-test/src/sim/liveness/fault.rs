//! The faults of the liveness phase.

/// A fault that lasts while the clients are measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastingFault {
    /// Every disk operation takes 100 ms or 1 s.
    SlowDisk,
    /// No disk operation returns.
    HungDisk,
    /// The disk has no free space.
    FullDisk,
    /// Every read fails.
    UnreadableDisk,
    /// The process is stopped for 400 of every 450 ms.
    Starved,
    /// The round trip to the other brokers takes 200 or 600 ms.
    SlowLinks,
    /// The links to the other brokers stall at random, as TCP does until it retransmits a lost packet.
    LossyLinks,
    /// The packets to or from the other brokers are dropped.
    OneWayLinks,
    /// The disks of all brokers are equally slow, so no broker may be demoted.
    AllDisksSlow,
    /// All links between brokers have the highest supported round trip, so no broker may be demoted.
    AllLinksSlow,
}

impl LastingFault {
    /// The faults that a seed can select.
    pub const ALL: [Self; 10] = [
        Self::SlowDisk,
        Self::HungDisk,
        Self::FullDisk,
        Self::UnreadableDisk,
        Self::Starved,
        Self::SlowLinks,
        Self::LossyLinks,
        Self::OneWayLinks,
        Self::AllDisksSlow,
        Self::AllLinksSlow,
    ];

    /// Returns the name used in reports and on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::SlowDisk => "slow_disk",
            Self::HungDisk => "hung_disk",
            Self::FullDisk => "full_disk",
            Self::UnreadableDisk => "unreadable_disk",
            Self::Starved => "starved",
            Self::SlowLinks => "slow_links",
            Self::LossyLinks => "lossy_links",
            Self::OneWayLinks => "one_way_links",
            Self::AllDisksSlow => "all_disks_slow",
            Self::AllLinksSlow => "all_links_slow",
        }
    }

    pub(super) fn hits_all_brokers(self) -> bool {
        matches!(self, Self::AllDisksSlow | Self::AllLinksSlow)
    }
}
