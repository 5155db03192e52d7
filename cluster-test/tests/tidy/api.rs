//! Lints for the `api` crate, the boundary between the protocol frontends and the engine: every request
//! method takes the caller's context and maps to exactly one entry in the table of operations.

use std::collections::BTreeMap;

use super::tree::{SourceFile, read_file, rust_sources};

/// Public methods of `api` that do not handle client requests. They are called by the broker's own
/// components, or by probes that must get a response without authentication.
const NON_REQUEST_METHODS: &[&str] = &[
    "new",
    "connections",
    "metrics",
    "spans",
    "begin_shutdown",
    "is_stopping",
    "stopping",
    "identity",
    "health",
    "readiness",
    "readiness_after_catch_up",
    "readiness_for_rollout",
    "set_missing_listeners",
    "warn_if_stop_is_unsafe",
    "complete_redirects",
    "wait_for_successors",
    "track_kafka_connection",
    "wait_for_redirected_clients",
    "check_joined",
    "check_not_withdrawn",
    "withdrawal",
    "offset_gaps",
    "wait_until_withdrawn",
    "wait_until_serving",
    "wait_until_rejoined",
    "revocation_warning",
    "owner_warning",
    "user_with_grants",
    "is_impaired",
    "should_be_avoided",
    "wait_for_start_of_removal",
    "task_failures",
    "startup",
    "stale_for",
    "require_current_metadata",
    "metrics_text",
    "spawn_traffic_sampler",
    "now_ms",
    "spawn_health_monitor",
    "is_advertised",
    "new_member_id",
    "classic_member_id_format",
    "watch_topics",
    "topic_created_ms",
    "resolve_remote_offset",
    "has_topic_record_epochs",
    "convert_kafka_topic_id",
    "check_request_time",
    "charge_request_time",
    "record_unsupported_version",
    "wait_for_partition_leaders",
    "live_topic_name",
    "local_log_start",
    "find_invalid_records",
    "set_pusher",
    "set_process_info",
    "watch_push_queues",
    "leads_first_partition",
    "serve_queues",
    "spawn_cron_ticker",
    "is_share_group",
    "group_defaults",
    "supports_share_groups",
    "stores_sequence_conflicts",
    "receive_local",
    "settle_local",
    "pause_push_queue",
    "copy_to_topic",
    "write_delivery_log",
    "decode_for_webhook",
    "authenticate",
    "allows_cleartext_passwords",
    "log_in",
    "log_out",
    "enable_sso",
    "sso_console_url",
    "start_sso_login",
    "finish_sso_login",
    "sso_logout_url",
    "scram_login",
    "finish_jwks_refresh",
    "begin_jwks_refresh",
    "wait_for_unknown_jwk",
    "is_security_enabled",
    "is_in_memory",
    "may_read",
    "is_allowed",
    "has_permission",
    "select_read_replica",
    "start_security_tasks",
    "spawn_load_collector",
    "enable_write_coalescing",
    "spawn_compaction_driver",
    "spawn_remote_description_writer",
    "spawn_remote_url_updater",
    "spawn_internal_topic_growth",
    "mark_not_ready",
    "is_open_in_partition",
    "has_other_producer_id",
    "is_transaction_coordinator",
    "split_limit",
    "check_credentials",
    "authorize_transactional_id",
    "level_with_transactions",
    "set_runner",
    "watch",
    "is_controller",
    "certificate_hosts",
    "apply",
    "create_copy",
    "copy_users",
    "check_revocations",
    "add_cluster_fingerprint",
    "set_queue_origin",
    "partition_progress",
    "copy_queue_progress",
    "append_copy",
    "local_partition",
    "local_topic_statuses",
    "partition_states",
    "last_schema_id",
];

/// Public methods that pass the caller's context on to a request method, which admits the operation.
const DELEGATING_METHODS: &[&str] = &["fetch_in_background"];

#[test]
fn every_request_method_takes_context_and_has_unique_operation() {
    let table = parse_operations(&read_file("broker/api/src/access/operation_permissions.rs"));
    assert!(table.len() > 20, "failed to parse the table of operations: {table:?}");
    let mut methods_by_operation: BTreeMap<String, Vec<String>> =
        table.into_iter().map(|name| (name, Vec::new())).collect();
    let mut violations = Vec::new();
    for source in rust_sources().iter().filter(|source| source.path.starts_with("broker/api/src/")) {
        for method in parse_methods(source) {
            match check_method(&method) {
                Some(violation) => violations.push(format!("{}: {} {violation}", source.path, method.name)),
                None => methods_by_operation.entry(method.operations.concat()).or_default().push(method.name),
            }
        }
    }
    methods_by_operation.remove("");
    violations.extend(methods_by_operation.iter().filter(|(_, callers)| callers.len() != 1).map(
        |(name, callers)| {
            format!("operation {name} must be used by exactly one method, but is used by {callers:?}")
        },
    ));
    assert!(violations.is_empty(), "{violations:#?}");
}

/// The types that implement the layers of `api`, lowest layer first.
const API_LAYERS: &[&str] = &[
    "AccessLayer",
    "RoutingLayer",
    "SchemaLayer",
    "TopicLayer",
    "RecordsLayer",
    "BackupLayer",
    "ConsumerGroupLayer",
    "TransactionLayer",
    "QueueLayer",
    "MirrorLayer",
    "ProduceHandler",
    "Api",
];

/// A public method of one of the `API_LAYERS`.
struct ApiMethod {
    name: String,
    /// The signature from `fn` or `async` to the end of the parameter list, on one line.
    signature: String,
    /// The operations that the method passes to `admit`.
    operations: Vec<String>,
}

fn check_method(method: &ApiMethod) -> Option<&'static str> {
    // Async and generic methods are compiled again in every crate that calls them.
    if method.signature.starts_with("async") || method.signature.contains(&format!("{}<", method.name)) {
        return Some("must not be async or generic; return a boxed future instead");
    }
    if NON_REQUEST_METHODS.contains(&method.name.as_str()) {
        return None;
    }
    if DELEGATING_METHODS.contains(&method.name.as_str()) {
        return (!method.signature.contains("context: RequestContext"))
            .then_some("must take a request context");
    }
    if !method.signature.contains("(&self, context: &RequestContext") {
        return Some("must take a request context as its first parameter");
    }
    (method.operations.len() != 1).then_some("must admit exactly one operation")
}

/// Extracts the operation names from the `operations!` table.
fn parse_operations(text: &str) -> Vec<String> {
    let table = text.split("\noperations! {").nth(1).and_then(|rest| rest.split("\n}").next());
    let rows = table.unwrap_or_default().lines().filter(|line| !line.trim_start().starts_with("//"));
    rows.filter_map(|row| Some(row.trim().split_once(':')?.0.to_owned())).collect()
}

fn parse_methods(source: &SourceFile) -> Vec<ApiMethod> {
    let code = source.code();
    let blocks = code.split("\nimpl ").skip(1).filter_map(|rest| {
        let (name, rest) = rest.split_once(" {")?;
        API_LAYERS.contains(&name).then(|| rest.split("\n}").next())?
    });
    let texts = blocks.flat_map(|block| block.split("\n    pub ").skip(1));
    let method = |text: &str| {
        let text = text.split("\n    }").next().unwrap_or_default();
        let signature = text.split(')').next().unwrap_or_default();
        let name = signature.split("fn ").nth(1).unwrap_or_default();
        let is_identifier_char = |c: &char| c.is_alphanumeric() || *c == '_';
        // `AccessLayer` calls `admit` on itself, and the other layers call it on their `access` field. The call may
        // be wrapped over several lines.
        let body = text.split_whitespace().collect::<String>().replace("self.access.admit(", "self.admit(");
        // Only count operations passed to `admit`. A method may additionally authorize the same or other
        // operations on resources that it discovers later.
        let admitted = body.split("self.admit(").skip(1).filter_map(|rest| rest.split("Operation::").nth(1));
        ApiMethod {
            name: name.chars().take_while(is_identifier_char).collect(),
            signature: signature.split_whitespace().collect::<Vec<_>>().join(" ").replace("( ", "("),
            operations: admitted.map(|rest| rest.chars().take_while(is_identifier_char).collect()).collect(),
        }
    };
    texts.map(method).collect()
}

#[test]
fn invalid_request_methods_are_detected() {
    let is_flagged = |method: &str| {
        let text = format!("\nimpl Api {{\n    /// Does it.\n    pub {method}\n    }}\n}}\n");
        let methods = parse_methods(&SourceFile { path: "x.rs".into(), text });
        assert_eq!((methods.len(), methods[0].name.as_str()), (1, "ask"), "{method}");
        check_method(&methods[0]).is_some()
    };
    assert!(!is_flagged(
        "fn ask(\n        &self,\n        context: &RequestContext,\n    ) {\n        self.admit(context, Operation::Ask"
    ));
    assert!(!is_flagged(
        "fn ask(&self, context: &RequestContext) {\n        self.access\n            .admit(context, Operation::Ask"
    ));
    assert!(is_flagged("fn ask(&self, name: &str) {\n        self.admit(context, Operation::Ask"));
    assert!(is_flagged("fn ask(&self, context: &RequestContext) {\n        self.0"));
    assert!(is_flagged(
        "async fn ask(&self, context: &RequestContext) {\n        self.admit(context, Operation::Ask"
    ));
    assert!(is_flagged(
        "fn ask<T>(&self, context: &RequestContext, t: T) {\n        self.admit(context, Operation::Ask"
    ));
    assert_eq!(parse_operations("x\noperations! {\n    /// One: it.\n    One: Topic,\n}\n"), ["One"]);
}

/// Directories that must not use protobuf message types. The files in `PEER_RPC_FILES` are exempt, because
/// RPCs between brokers and between mirrored clusters use the same messages.
const PROTOBUF_FREE_PATHS: &[&str] = &["broker/api/src/", "broker/engine", "broker/http/src/", "broker/src/"];
const PEER_RPC_FILES: &[&str] = &[
    "/rpc.rs",
    "api/src/queues/ack_copy.rs",
    "api/src/queues/proto.rs",
    "api/src/schemas/proto.rs",
    "api/src/routing/peer_rpc.rs",
    "api/src/groups/offset_range_rpc.rs",
];

#[test]
fn protobuf_types_are_confined_to_grpc_frontend_and_peer_rpc() {
    let sources = rust_sources();
    let uses_protobuf = |source: &&SourceFile| {
        let code = source.code();
        code.contains("wire::internal") || code.split(|c: char| !c.is_alphanumeric()).any(|word| word == "pb")
    };
    let is_peer_rpc = |path: &str| PEER_RPC_FILES.iter().any(|file| path.ends_with(file));
    let users: Vec<&str> = sources.iter().filter(uses_protobuf).map(|source| source.path.as_str()).collect();
    assert!(
        users.iter().any(|path| is_peer_rpc(path)),
        "expected at least one peer RPC file to use protobuf types: {users:?}"
    );
    let is_violation = |path: &&&str| {
        PROTOBUF_FREE_PATHS.iter().any(|directory| path.starts_with(directory)) && !is_peer_rpc(path)
    };
    let violations: Vec<_> = users.iter().filter(is_violation).collect();
    assert!(violations.is_empty(), "use the types of `api` instead of wire::pb: {violations:#?}");
}
