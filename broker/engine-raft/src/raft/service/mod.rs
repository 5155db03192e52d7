//! Decides whether a broker leads and serves clients (I19). See `docs/adr/0027-one-service-state.md`.
//!
//! Every heartbeat lists the sender's broken links, and the best connected majority that includes the sender. A broker
//! withdraws if the best majority that it knows of excludes it, or if one could exist among the brokers that it cannot
//! reach. Nothing here affects safety, because only votes decide leadership (I2).

mod link_graph;
pub(crate) mod monitor;
pub(crate) mod report;
mod startup_link_check;
pub(crate) mod state;
pub(crate) mod table;
mod withdrawal_policy;
