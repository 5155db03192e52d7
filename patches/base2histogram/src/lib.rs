//! Stands in for the crate of this name, into which openraft counts what its groups do.
//!
//! Nobody can read those counts here: openraft shows them only with its feature `runtime-stats`, which is off. The real
//! crate builds 26 MiB of tables at its first use, half of what an idle broker occupied, and keeps fifteen histograms for
//! each group. This one has the same calls and forgets everything; with `runtime-stats` openraft shows "not counted".
//!
//! A version of openraft that asks for another version of the crate brings the tables back without a word: look at
//! `cargo tree -i base2histogram` after each update.

use std::fmt;
use std::marker::PhantomData;

/// Takes what is recorded, and keeps nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// An empty histogram.
    #[must_use]
    pub const fn new() -> Self {
        Self(PhantomData)
    }

    /// Forgets a value.
    pub const fn record(&mut self, _value: u64) {}

    /// Forgets a value that came several times.
    pub const fn record_n(&mut self, _value: u64, _count: u64) {}

    /// What nothing amounts to.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentiles of no samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the field names are self-explanatory and every value is 0")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// A chart of empty histograms.
#[derive(Debug, Clone, Copy, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty chart.
    #[must_use]
    pub const fn new() -> Self {
        Self
    }

    /// Adds nothing.
    #[must_use]
    pub fn add<T>(self, _name: &str, _histogram: Histogram<T>) -> Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}
