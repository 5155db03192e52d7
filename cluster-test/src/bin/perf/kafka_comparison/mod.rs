//! Support for the benchmarks that run the same load against Altair and Apache Kafka.

pub(super) mod cluster;
pub(super) mod jit;
pub(super) mod oracle;
pub(super) mod ratio_plot;

pub(super) const KAFKA: &str = "Kafka";
