//! The scrub: verifies this broker's files, compares its replicas with the others, and repairs damaged segments.
//!
//! ```text
//! background, on_demand ─► replica_scrub ─┐                 ┌─► comparison ─────┐
//!                                         ├─► segment_check ┤                   ├─► copies ─► peer_service
//! a failed read ─────────► repair_queue ──┘                 └─► segment_repair ─┘
//! ```
//!
//! Each replica checks and repairs only itself, so a repair needs no leader and no quorum. Replicas exchange
//! offset ranges rather than files, because their segments can have different boundaries.
//!
//! **Invariant (I17):** a segment is replaced by the same bytes or by its compacted form, or else it is quarantined
//! first. Only an operator gives up offsets.

pub(crate) mod background;
mod broker_files;
pub(crate) mod broker_state;
mod comparison;
mod copies;
mod failed_steps;
mod on_demand;
mod pass;
mod peer_messages;
pub(crate) mod peer_service;
mod progress_file;
mod repair_queue;
pub(crate) mod replica_damage;
mod replica_scrub;
pub(crate) mod report;
mod scrubber;
mod segment_check;
mod segment_repair;
