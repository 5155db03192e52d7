//! Checks the help texts of the subcommands.

#[path = "../../../cli/src/tests/help_examples.rs"]
mod help_examples;

#[test]
fn every_command_has_an_example_that_parses() {
    help_examples::check::<super::Args>();
}
