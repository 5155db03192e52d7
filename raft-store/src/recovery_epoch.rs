//! The recovery epoch, which counts how often a cluster was recovered after losing the quorum of its metadata
//! group.
//!
//! State that only the lost majority had is no longer part of the cluster. Each unclean recovery therefore
//! starts a new epoch, and brokers from an earlier epoch must reset their metadata before they rejoin.

use std::fmt;
use std::str::FromStr;

/// The recovery epoch of a cluster. The default value is the initial epoch. If two epochs differ, the greater
/// one wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecoveryEpoch {
    /// Incremented by each unclean recovery.
    pub number: u64,
    /// A random tie-breaker, because two halves of a cluster may each have been recovered independently.
    pub token: u64,
}

impl RecoveryEpoch {
    /// Returns the epoch that follows this one.
    #[must_use]
    pub fn next(self, token: u64) -> Self {
        Self { number: self.number + 1, token }
    }
}

impl fmt::Display for RecoveryEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:016x}", self.number, self.token)
    }
}

impl FromStr for RecoveryEpoch {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (number, token) = text.split_once(':').ok_or(())?;
        let number = number.parse().map_err(drop)?;
        Ok(Self { number, token: u64::from_str_radix(token, 16).map_err(drop)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_round_trips_and_later_epoch_is_greater() {
        let epoch = RecoveryEpoch::default().next(0xabc);
        assert_eq!(epoch.to_string().parse(), Ok(epoch));
        assert!(
            RecoveryEpoch::default() < epoch
                && epoch < epoch.next(1)
                && RecoveryEpoch { token: 0xabb, ..epoch } < epoch
        );
        for invalid in ["", "1", "x:1", "1:g"] {
            assert_eq!(invalid.parse::<RecoveryEpoch>(), Err(()));
        }
    }
}
