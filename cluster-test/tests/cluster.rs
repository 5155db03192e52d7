//! Long-running tests with real broker processes: full disks, quorum loss, upgrades, and invalid input on
//! every port.

#[path = "cluster/bad_input.rs"]
mod bad_input;
#[path = "cluster/bench.rs"]
mod bench;
#[path = "cluster/debug_bundle.rs"]
mod debug_bundle;
#[path = "cluster/disks.rs"]
mod disks;
#[path = "cluster/encryption/mod.rs"]
mod encryption_at_rest;
#[path = "cluster/group_commands.rs"]
mod group_commands;
#[path = "cluster/groups.rs"]
mod groups;
#[path = "cluster/health.rs"]
mod health;
#[path = "cluster/json_fields.rs"]
mod json_fields;
#[path = "cluster/lagging_disk.rs"]
mod lagging_disk;
#[path = "cluster/lost_disk.rs"]
mod lost_disk;
#[path = "cluster/operator_mistakes.rs"]
mod operator_mistakes;
#[path = "cluster/produce_from_file.rs"]
mod produce_from_file;
#[path = "cluster/python.rs"]
mod python;
#[path = "cluster/reassignment.rs"]
mod reassignment;
#[path = "cluster/recovery.rs"]
mod recovery;
#[path = "cluster/rollback.rs"]
mod rollback;
#[path = "cluster/schemas.rs"]
mod schemas;
#[path = "cluster/security.rs"]
mod security;
#[path = "cluster/stored_records.rs"]
mod stored_records;
#[path = "cluster/upgrade.rs"]
mod upgrade;
#[path = "cluster/verify.rs"]
mod verify_command;
