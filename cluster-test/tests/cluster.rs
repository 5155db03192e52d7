//! Long-running tests with real broker processes: full disks, quorum loss, upgrades, and invalid input on
//! every port.

#[path = "cluster/bad_input.rs"]
mod bad_input;
#[path = "cluster/bench.rs"]
mod bench;
#[path = "cluster/bundle.rs"]
mod bundle;
#[path = "cluster/disks.rs"]
mod disks;
#[path = "cluster/group_commands.rs"]
mod group_commands;
#[path = "cluster/groups.rs"]
mod groups;
#[path = "cluster/health.rs"]
mod health;
#[path = "cluster/json_fields.rs"]
mod json_fields;
#[path = "cluster/lost_disk.rs"]
mod lost_disk;
#[path = "cluster/moves.rs"]
mod moves;
#[path = "cluster/packages.rs"]
mod packages;
#[path = "cluster/python.rs"]
mod python;
#[path = "cluster/recovery.rs"]
mod recovery;
#[path = "cluster/secured.rs"]
mod secured;
#[path = "cluster/verify.rs"]
mod verify_command;
#[path = "cluster/versions.rs"]
mod versions;
#[path = "cluster/way_back.rs"]
mod way_back;
