//! Lints for the `api` crate, the boundary between the protocol frontends and the engine: every request
//! method takes the caller's context and maps to exactly one entry in the table of operations.

use std::collections::BTreeMap;

use super::tree::{Source, sources, text};

/// Public methods of `api` that do not handle client requests. They are called by the broker's own
/// components, or by probes that must get a response without authentication.
const NO_REQUESTS: &[&str] = &[
    "new",
    "connections",
    "metrics",
    "spans",
    "begin_shutdown",
    "is_stopping",
    "stopping",
    "health",
    "readiness",
    "check_joined",
    "startup",
    "stale_for",
    "metrics_text",
    "watch_traffic",
    "now_ms",
    "watch_health",
    "is_advertised",
    "new_member_id",
    "topic_changes",
    "topic_created_ms",
    "set_pusher",
    "set_process",
    "pushed_queues",
    "leads_first",
    "serve_queues",
    "receive_here",
    "settle_here",
    "pause_pushed",
    "copy_to",
    "identify",
    "takes_clear_passwords",
    "log_in",
    "log_out",
    "login",
    "trust",
    "asks_issuer",
    "unknown_key",
    "is_secured",
    "may_read",
    "serve_security",
    "serve_loads",
    "serve_writes",
    "serve_compaction",
    "turn_clients_away",
    "is_open_in_partition",
    "is_transaction_coordinator",
    "split_limit",
    "check_caller",
    "authorize_transactional_id",
    "level_with_transactions",
];

#[test]
fn each_request_has_a_context_and_an_operation_of_its_own() {
    let table = operations(&text("broker/api/src/access/operations.rs"));
    assert!(table.len() > 20, "failed to parse the table of operations: {table:?}");
    let mut used: BTreeMap<String, Vec<String>> = table.into_iter().map(|name| (name, Vec::new())).collect();
    let mut wrong = Vec::new();
    for source in sources().iter().filter(|source| source.path.starts_with("broker/api/src/")) {
        for method in methods(source) {
            match fault(&method) {
                Some(fault) => wrong.push(format!("{}: {} {fault}", source.path, method.name)),
                None => used.entry(method.operations.concat()).or_default().push(method.name),
            }
        }
    }
    used.remove("");
    wrong.extend(used.iter().filter(|(_, by)| by.len() != 1).map(|(name, by)| {
        format!("operation {name} must be used by exactly one method, but is used by {by:?}")
    }));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The types that implement the layers of `api`, lowest layer first.
const FLOORS: &[&str] = &["Access", "Routes", "Records", "ConsumerGroups", "Queues", "Api"];

/// A public method of one of the `API_LAYERS`.
struct Method {
    name: String,
    /// The signature from `fn` or `async` to the end of the parameter list, on one line.
    head: String,
    /// The operations that the method passes to `admit`.
    operations: Vec<String>,
}

fn fault(method: &Method) -> Option<&'static str> {
    // Async and generic methods are compiled again in every crate that calls them.
    if method.head.starts_with("async") || method.head.contains(&format!("{}<", method.name)) {
        return Some("must not be async or generic; return a boxed future instead");
    }
    if NO_REQUESTS.contains(&method.name.as_str()) {
        return None;
    }
    if !method.head.contains("(&self, context: &RequestContext") {
        return Some("must take a request context as its first parameter");
    }
    (method.operations.len() != 1).then_some("must admit exactly one operation")
}

/// Extracts the operation names from the `operations!` table.
fn operations(text: &str) -> Vec<String> {
    let table = text.split("\noperations! {").nth(1).and_then(|rest| rest.split("\n}").next());
    let rows = table.unwrap_or_default().lines().filter(|line| !line.trim_start().starts_with("//"));
    rows.filter_map(|row| Some(row.trim().split_once(':')?.0.to_owned())).collect()
}

fn methods(source: &Source) -> Vec<Method> {
    let code = source.code();
    let blocks = code.split("\nimpl ").skip(1).filter_map(|rest| {
        let (name, rest) = rest.split_once(" {")?;
        FLOORS.contains(&name).then(|| rest.split("\n}").next())?
    });
    let texts = blocks.flat_map(|block| block.split("\n    pub ").skip(1));
    let method = |text: &str| {
        let text = text.split("\n    }").next().unwrap_or_default();
        let head = text.split(')').next().unwrap_or_default();
        let name = head.split("fn ").nth(1).unwrap_or_default();
        let is_word = |letter: &char| letter.is_alphanumeric() || *letter == '_';
        // Only count operations passed to `admit`. A method may additionally authorize the same or other
        // operations on resources that it discovers later.
        let admitted = text.split("self.admit(").skip(1).filter_map(|rest| rest.split("Operation::").nth(1));
        Method {
            name: name.chars().take_while(is_word).collect(),
            head: head.split_whitespace().collect::<Vec<_>>().join(" ").replace("( ", "("),
            operations: admitted.map(|rest| rest.chars().take_while(is_word).collect()).collect(),
        }
    };
    texts.map(method).collect()
}

#[test]
fn faults_of_requests_are_seen() {
    let found = |method: &str| {
        let text = format!("\nimpl Api {{\n    /// Does it.\n    pub {method}\n    }}\n}}\n");
        let methods = methods(&Source { path: "x.rs".into(), text });
        assert_eq!((methods.len(), methods[0].name.as_str()), (1, "ask"), "{method}");
        fault(&methods[0]).is_some()
    };
    assert!(!found(
        "fn ask(\n        &self,\n        context: &RequestContext,\n    ) {\n        self.admit(context, Operation::Ask"
    ));
    assert!(found("fn ask(&self, name: &str) {\n        self.admit(context, Operation::Ask"));
    assert!(found("fn ask(&self, context: &RequestContext) {\n        self.0"));
    assert!(found(
        "async fn ask(&self, context: &RequestContext) {\n        self.admit(context, Operation::Ask"
    ));
    assert!(found(
        "fn ask<T>(&self, context: &RequestContext, t: T) {\n        self.admit(context, Operation::Ask"
    ));
    assert_eq!(operations("x\noperations! {\n    /// One: it.\n    One: Topic,\n}\n"), ["One"]);
}

/// Directories that must not use protobuf message types. The files in `PEER_RPC_FILES` are exempt, because
/// RPCs between brokers use the same messages.
const WITHOUT_MESSAGES: &[&str] =
    &["broker/api/src/", "broker/engine/src/", "broker/http/src/", "broker/src/"];
const BETWEEN_BROKERS: &[&str] = &["/messages.rs", "api/src/routes/relay.rs"];

#[test]
fn messages_of_the_protocol_stay_in_the_door_that_speaks_it() {
    let sources = sources();
    let names_messages = |source: &&Source| {
        let code = source.code();
        code.contains("wire::internal")
            || code.split(|letter: char| !letter.is_alphanumeric()).any(|word| word == "pb")
    };
    let is_between = |path: &str| BETWEEN_BROKERS.iter().any(|file| path.ends_with(file));
    let users: Vec<&str> = sources.iter().filter(names_messages).map(|source| source.path.as_str()).collect();
    assert!(
        users.iter().any(|path| is_between(path)),
        "expected at least one peer RPC file to use protobuf types: {users:?}"
    );
    let is_wrong =
        |path: &&&str| WITHOUT_MESSAGES.iter().any(|folder| path.starts_with(folder)) && !is_between(path);
    let wrong: Vec<_> = users.iter().filter(is_wrong).collect();
    assert!(wrong.is_empty(), "use the types of `api` instead of wire::pb: {wrong:#?}");
}
