//! Tests that the manual is accurate: its shell commands run exactly as written, and its tables match the
//! behavior of the binaries.

mod commands;
mod page;
mod tables;
