//! Integration tests of the real and the simulated disk.

mod conformance;
mod faults;
mod paced_jobs;
