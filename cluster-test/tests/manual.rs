//! Tests that the manual is accurate: its shell commands run exactly as written, and its tables match the
//! behavior of the binaries.

#[path = "manual/commands.rs"]
mod commands;
#[path = "manual/page.rs"]
mod page;
#[path = "manual/tables.rs"]
mod tables;
