//! The history of broker starts in a data directory. It distinguishes an outdated copy of the directory from
//! the one that the broker last ran on.
//!
//! On every start, the broker durably writes a new random token before it contacts any peer or client. The
//! metadata group stores the number and token of the last registered start. A directory that does not contain
//! that start predates votes and acknowledgements that the broker has sent, and must not be used (I4).

use std::collections::VecDeque;
use std::fmt;

/// One start of a broker on one data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerStart {
    /// The sequence number of the start, counted from 1.
    pub number: u64,
    /// A random value that distinguishes starts with the same number on different copies of the directory.
    pub token: u64,
}

/// A sequence of consecutive broker starts: the last one known to be registered, and all later ones. Empty if
/// the directory was last used by a build that did not record starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StartHistory {
    first: u64,
    tokens: VecDeque<u64>,
}

impl StartHistory {
    /// Maximum number of starts in the history. A broker registers its start as soon as the cluster has a
    /// metadata leader, so this many unregistered starts only accumulate while there is no leader. Copies
    /// made before the oldest retained start cannot be distinguished.
    pub const MAX_LEN: usize = 256;

    /// Creates a history from `tokens`, numbered from `first`. Returns `None` if there are too many tokens or
    /// the numbering is invalid.
    #[must_use]
    pub fn new(first: u64, tokens: impl IntoIterator<Item = u64>) -> Option<Self> {
        let tokens: VecDeque<u64> = tokens.into_iter().take(Self::MAX_LEN + 1).collect();
        let count = u64::try_from(tokens.len()).ok()?;
        let is_valid = tokens.len() <= Self::MAX_LEN && (first > 0 || tokens.is_empty());
        (is_valid && first.checked_add(count).is_some()).then_some(Self { first, tokens })
    }

    /// Returns the number of the oldest retained start, or 0 if the history is empty.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Returns the tokens of all retained starts, beginning with [`StartHistory::first`].
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = u64> + '_ {
        self.tokens.iter().copied()
    }

    /// Returns the most recent start.
    #[must_use]
    pub fn newest(&self) -> Option<BrokerStart> {
        let token = *self.tokens.back()?;
        let last_index = u64::try_from(self.tokens.len() - 1).ok()?;
        Some(BrokerStart { number: self.first + last_index, token })
    }

    /// Records a new start. Does nothing if the history is full.
    pub fn record(&mut self, token: u64) {
        if self.tokens.is_empty() {
            self.first = 1;
        }
        if self.tokens.len() < Self::MAX_LEN {
            self.tokens.push_back(token);
        }
        assert!(self.first > 0, "start numbers must begin at 1");
    }

    /// Discards the starts before a registered one. A directory that contains the registered start must also
    /// have gone through all earlier starts.
    pub fn discard_before(&mut self, registered: BrokerStart) {
        while self.first < registered.number && self.tokens.len() > 1 {
            self.tokens.pop_front();
            self.first += 1;
        }
        assert!(
            self.tokens.len() <= Self::MAX_LEN,
            "the history must not exceed the length that can be loaded again"
        );
    }

    /// Returns `true` if this history is missing the registered start, which means that the directory is an
    /// outdated copy. A registered start that predates the whole history proves nothing, because the peer
    /// that sent it has not seen the later starts yet.
    #[must_use]
    pub fn is_missing(&self, registered: BrokerStart) -> bool {
        let Some(index) = registered.number.checked_sub(self.first) else { return false };
        let stored_token = usize::try_from(index).ok().and_then(|index| self.tokens.get(index));
        !self.tokens.is_empty() && stored_token != Some(&registered.token)
    }
}

/// Formats the history as `<first>:<token>,<token>…`, with the tokens in hex.
impl fmt::Display for StartHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.first)?;
        for (index, token) in self.tokens.iter().enumerate() {
            write!(f, "{}{token:016x}", if index == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl std::str::FromStr for StartHistory {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (first, tokens) = text.split_once(':').ok_or(())?;
        let tokens: Result<Vec<u64>, _> =
            tokens.split(',').map(|token| u64::from_str_radix(token, 16)).collect();
        Self::new(first.parse().map_err(|_| ())?, tokens.map_err(|_| ())?).ok_or(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history_with(tokens: &[u64]) -> StartHistory {
        let mut starts = StartHistory::default();
        tokens.iter().for_each(|token| starts.record(*token));
        starts
    }

    #[test]
    fn copy_is_missing_starts_registered_after_it_was_made() {
        let copy = history_with(&[10, 11]);
        let mut original = copy.clone();
        original.record(12);
        let registered = original.newest().unwrap();
        assert_eq!(registered, BrokerStart { number: 3, token: 12 });
        assert!(copy.is_missing(registered) && !original.is_missing(registered));
        let mut restored = copy;
        restored.record(99);
        assert!(
            restored.is_missing(registered),
            "a start with the same number but a different token must not match"
        );
        restored.record(98);
        assert!(restored.is_missing(registered));
    }

    #[test]
    fn start_older_than_history_is_not_reported_missing() {
        let mut starts = history_with(&[10, 11, 12]);
        starts.discard_before(BrokerStart { number: 2, token: 11 });
        assert_eq!((starts.first(), starts.tokens().collect::<Vec<_>>()), (2, vec![11, 12]));
        assert!(!starts.is_missing(BrokerStart { number: 1, token: 77 }));
        assert!(starts.is_missing(BrokerStart { number: 2, token: 77 }));
        starts.discard_before(BrokerStart { number: 9, token: 1 });
        assert_eq!(
            starts.newest(),
            Some(BrokerStart { number: 3, token: 12 }),
            "the newest start must always be retained"
        );
    }

    #[test]
    fn empty_history_is_accepted_and_numbering_starts_at_one() {
        assert!(
            !StartHistory::default().is_missing(BrokerStart { number: 5, token: 5 }),
            "an empty history from an older build must not count as outdated"
        );
        assert!(history_with(&[10]).is_missing(BrokerStart { number: 5, token: 5 }));
    }

    #[test]
    fn history_round_trips_and_invalid_text_is_rejected() {
        let starts = history_with(&[1, u64::MAX]);
        assert_eq!(starts.to_string(), "1:0000000000000001,ffffffffffffffff");
        assert_eq!(starts.to_string().parse(), Ok(starts));
        for invalid in ["", "1", "1:", "0:1", "x:1", "1:g", "18446744073709551615:1"] {
            assert_eq!(invalid.parse::<StartHistory>(), Err(()), "{invalid}");
        }
        let too_many = vec![7; StartHistory::MAX_LEN + 1];
        assert_eq!(StartHistory::new(1, too_many.clone()), None);
        assert_eq!(history_with(&too_many).tokens().len(), StartHistory::MAX_LEN);
    }
}
