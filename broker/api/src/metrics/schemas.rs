//! Schema registry metrics.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Schema registry metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct SchemaMetrics {
    pub(crate) schemas: Gauge,
    pub(crate) subjects: Gauge,
    pub(crate) stored_bytes: Gauge,
    pub(crate) registrations: Counter,
}

impl SchemaMetrics {
    /// Registers the metrics with `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let gauges = [
            ("altair_schemas", "Schemas in the registry, including soft-deleted ones", &self.schemas),
            (
                "altair_schema_subjects",
                "Schema subjects with at least one version that is not deleted",
                &self.subjects,
            ),
            ("altair_schema_bytes", "Stored size of the schema registry", &self.stored_bytes),
        ];
        for (name, help, gauge) in gauges {
            registry.register(name, help, gauge.clone());
        }
        let help = "Schema versions that were registered or imported through this broker";
        registry.register("altair_schema_registrations", help, self.registrations.clone());
    }
}
