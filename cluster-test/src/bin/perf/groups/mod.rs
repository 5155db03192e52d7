//! The `groups` suite: offset commit throughput, rebalance time when members join, leave or crash, and the
//! cost of idle groups.

mod commits;
mod idle;
mod replace;
mod settle;

use super::contest::Contest;

pub(super) fn contests() -> Vec<Contest> {
    vec![commits::contest(), settle::contest(), idle::contest(), replace::contest()]
}
