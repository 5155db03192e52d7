//! Integration tests of the diagnosis rules and their manual page.

mod manual;
mod situations;
