//! No-op replacement for the `base2histogram` crate, in which openraft records runtime statistics of its Raft
//! groups.
//!
//! Altair cannot read those statistics: openraft only exposes them with its `runtime-stats` feature, which is
//! disabled. The real crate builds 26 MiB of lookup tables on first use, which is half of an idle broker's
//! memory, and fifteen histograms are kept per group. This replacement has the same API but discards every
//! value. With `runtime-stats` enabled, openraft prints "not counted".
//!
//! If an openraft upgrade requires a different version of the crate, this patch silently stops applying and
//! the tables are built again. Check `cargo tree -i base2histogram` after each upgrade.

use std::fmt;
use std::marker::PhantomData;

/// A no-op histogram that discards all recorded values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    #[must_use]
    pub const fn new() -> Self {
        Self(PhantomData)
    }

    /// Discards the value.
    pub const fn record(&mut self, _value: u64) {}

    /// Discards the value and its number of occurrences.
    pub const fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns all-zero statistics, because no values are stored.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentile statistics of a histogram. All fields are zero in this no-op implementation.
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

/// A no-op ASCII chart of histograms.
#[derive(Debug, Clone, Copy, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates an empty chart.
    #[must_use]
    pub const fn new() -> Self {
        Self
    }

    /// Ignores the histogram and returns the chart unchanged.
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
