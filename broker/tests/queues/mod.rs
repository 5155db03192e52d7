//! Integration tests of queues against in-process brokers, through the internal API, gRPC, the SDK, REST and
//! the CLI. Also covers webhooks, and backups, which include queues and groups.

mod backups;
pub(crate) mod cli;
mod cli_existence_flags;
mod cli_job_actions;
mod cli_safeguards;
mod cli_webhook_subscriptions;
mod delivery_log;
mod delivery_rate;
mod empty_selections;
mod grpc;
mod internal_api;
mod job_actions;
mod job_fixture;
mod jobs;
mod leader_changes;
mod queue_settings;
mod redelivery;
mod replica_limit;
mod rest;
mod rest_idempotency_keys;
mod rest_independent_records;
mod rest_settings;
mod restore_resumption;
mod schema_cli;
mod schema_codecs;
mod schema_conversion;
mod schema_import;
mod schema_registry;
mod schema_validation;
mod sdk_worker;
mod skipped_records;
mod topic_routes;
mod trace_propagation;
pub(crate) mod webhooks;
