//! Error codes. Every user-visible error has an entry in the table in this module.
//!
//! Code ranges: 1xxx requests, 2xxx topics and metadata, 3xxx produce, 4xxx fetch, 5xxx cluster and
//! leadership, 6xxx storage, 7xxx client-side errors, 8xxx consumer groups, 9xxx internal errors. A code is
//! never reused with a different meaning.

mod table;

use std::fmt;

pub use table::ErrorCode;

impl ErrorCode {
    /// Looks up an error by its code, for example `ALT-2107`. The prefix is optional and case-insensitive.
    #[must_use]
    pub fn from_code(code: &str) -> Option<Self> {
        let digits = match code.get(..4) {
            Some(prefix) if prefix.eq_ignore_ascii_case("ALT-") => code.get(4..)?,
            _ => code,
        };
        Self::ALL.iter().copied().find(|entry| entry.code().get(4..) == Some(digits))
    }

    /// Looks up an error by its name, for example `not_enough_brokers`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|entry| entry.name() == name)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.code())
    }
}
