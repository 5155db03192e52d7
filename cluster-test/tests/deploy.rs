//! Tests of the deployment and monitoring files in `deploy/`. Each file is validated by the tool that it is
//! written for.

#![expect(clippy::unwrap_used, reason = "test helpers may panic to fail the test")]

#[path = "deploy/dashboards.rs"]
mod dashboards;
#[path = "deploy/files.rs"]
mod files;
#[path = "deploy/image.rs"]
mod image;
#[path = "deploy/kubernetes.rs"]
mod kubernetes;
#[path = "deploy/monitoring.rs"]
mod monitoring;
#[path = "deploy/probes.rs"]
mod probes;
#[path = "deploy/prometheus.rs"]
mod prometheus;
#[path = "deploy/systemd.rs"]
mod systemd;
