//! Tests of the chaos harness itself: short rounds, detection of an injected violation, cleanup after the
//! harness is killed, and invalid arguments.

#[path = "chaos/bad_input.rs"]
mod bad_input;
#[path = "chaos/cleanup.rs"]
mod cleanup;
#[path = "chaos/rounds.rs"]
mod rounds;
#[path = "chaos/runner.rs"]
mod runner;
