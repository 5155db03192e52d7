//! Manages the resources of a cluster from files: `altair-cli apply`, `diff` and `export`.
//!
//! [`file::load`] reads the declared resources. A [`Reconciler`] has a broker validate them (`resolve`), reads the
//! cluster (`cluster_reader`), derives a [`Plan`] (`compare`), checks it (`dry_run`) and sends it (`execute`). The
//! client keeps no state between runs: the brokers store the owner of each resource.

mod cluster_reader;
mod cluster_state;
mod compare;
mod dry_run;
mod execute;
mod export;
pub mod file;
mod file_fields;
mod lockout_check;
pub mod model;
mod plan;
mod problem_list;
mod reconciler;
mod requests;
mod resolve;
mod schema_order;

pub use export::ClusterExport;
pub use plan::{ChangeAction, Plan, ResourceChange, UndeclaredPolicy};
pub use reconciler::{Reconciler, apply_without_data_loss};
