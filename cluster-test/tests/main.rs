//! Tests of the binaries, the deployment files and the manual that are fast enough for `cargo test`.

mod check;
mod deploy;
mod manual;
mod scenarios;
