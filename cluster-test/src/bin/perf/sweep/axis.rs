//! The parameters that the sweep doubles, and the load of each step.

use clap::ValueEnum;

const BASE_PARTITIONS: u32 = 12;
/// The client sends a batch uncompressed unless the codec shrinks it, which needs a few hundred bytes.
const BASE_FLAGS: &str = "-producers 10 -size 512 -warmup 300ms";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Axis {
    Partitions,
    Producers,
    Consumers,
    RecordSize,
    BatchSize,
    Rate,
}

/// The load of one step, without its codec.
pub(super) struct StepLoad {
    pub(super) partitions: u32,
    /// Offered records per second.
    pub(super) rate: u32,
    pub(super) flags: String,
}

impl Axis {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Partitions => "partitions",
            Self::Producers => "producers",
            Self::Consumers => "consumers",
            Self::RecordSize => "bytes per record",
            Self::BatchSize => "records per batch",
            Self::Rate => "records per second",
        }
    }

    pub(super) fn values(self) -> impl Iterator<Item = u32> {
        let (first, last) = match self {
            Self::Partitions => (8, 1_024),
            Self::Producers => (1, 128),
            Self::Consumers => (1, 16),
            Self::RecordSize => (256, 32 << 10),
            Self::BatchSize => (1, 256),
            Self::Rate => (500, 64_000),
        };
        std::iter::successors(Some(first), move |&value| (value < last).then_some(2 * value))
    }

    pub(super) fn load(self, value: u32, base_rate: u32) -> StepLoad {
        let partitions = if self == Self::Partitions { value } else { BASE_PARTITIONS };
        // A round rate could be in phase with the clock tick at which the kernel samples the idle time.
        let reduced_rate = base_rate.div_ceil(7);
        let (flag, rate) = match self {
            Self::Partitions => ("-partitions", base_rate),
            Self::Producers => ("-producers", base_rate),
            // At the base rate, a few consumers would saturate a small machine.
            Self::Consumers => ("-consumers", reduced_rate),
            Self::RecordSize => ("-size", base_rate),
            // At a constant rate of records, a step would have too few large batches to measure.
            Self::BatchSize => ("-linger 1ms -batch", reduced_rate.saturating_mul(value)),
            Self::Rate => ("-rate", value),
        };
        // The last occurrence of a flag applies.
        StepLoad { partitions, rate, flags: format!("{BASE_FLAGS} -rate {rate} {flag} {value}") }
    }
}
