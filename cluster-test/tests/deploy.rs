//! Tests of the deployment and monitoring files in `deploy/`. Each file is validated by the tool that it is
//! written for.

#![expect(clippy::unwrap_used, reason = "test helpers may panic to fail the test")]

mod dashboards;
mod files;
mod image;
mod kubernetes;
mod monitoring;
mod probes;
mod prometheus;
mod systemd;
