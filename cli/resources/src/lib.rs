//! Manages the resources of a cluster from files: `altair-cli apply`, `diff` and `export`.

pub mod file;
pub mod model;
