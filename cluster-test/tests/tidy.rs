//! Source-tree lints, run as tests: allowed dependencies between crates and modules, file length limits, and
//! forbidden code.
//!
//! The lints read the source tree as plain text. Exceptions to a rule belong in a table in this file, with a
//! reason, not in the code being checked.

#[path = "tidy/api.rs"]
mod api;
#[path = "tidy/ci.rs"]
mod ci;
#[path = "tidy/cycles.rs"]
mod cycles;
#[path = "tidy/figures.rs"]
mod figures;
#[path = "tidy/history.rs"]
mod history;
#[path = "tidy/label_settings.rs"]
mod label_settings;
#[path = "tidy/limits.rs"]
mod limits;
#[path = "tidy/tree.rs"]
mod tree;
#[path = "tidy/varied_settings.rs"]
mod varied_settings;

use std::collections::{BTreeMap, BTreeSet};

use tree::{SourceFile, read_file, rust_sources, workspace_files};

/// Maximum number of lines in a source file, excluding comments and tests.
const MAX_FILE_LINES: usize = 800;
/// Maximum number of lines in a `main.rs`.
const MAX_MAIN_LINES: usize = 80;

/// The workspace crates that each crate may depend on, as (name, directory, allowed dependencies).
/// Dependencies only point to lower layers. A protocol frontend sits above the engine and does not depend on
/// any other frontend.
const ALLOWED_CRATE_DEPS: &[(&str, &str, &[&str])] = &[
    ("wire", "wire", &[]),
    ("mutant", "common/mutant", &[]),
    ("source-commit", "common/source-commit", &[]),
    ("disk", "storage/disk", &[]),
    ("disk-scheduler", "storage/disk-scheduler", &["disk"]),
    ("encryption", "storage/encryption", &["mutant", "disk", "raft-store", "text-encoding"]),
    ("raft-store", "raft-store", &["mutant", "disk", "disk-scheduler"]),
    ("partition-log", "storage/partition-log", &["mutant", "disk", "wire"]),
    ("remote-log", "storage/remote-log", &["disk", "encryption", "object-storage", "partition-log", "wire"]),
    ("text-encoding", "common/text-encoding", &[]),
    ("diagnostics", "common/diagnostics", &[]),
    ("key-index", "storage/key-index", &["mutant", "disk"]),
    ("schema-formats", "common/schema-formats", &[]),
    ("outbound-http", "common/outbound-http", &[]),
    ("object-storage", "storage/object-storage", &["outbound-http", "wire"]),
    ("client", "client", &["wire"]),
    (
        "backup",
        "cli/backup",
        &["client", "encryption", "object-storage", "remote-log", "schema-formats", "wire"],
    ),
    ("resources", "cli/resources", &["client", "diagnostics", "schema-formats", "text-encoding", "wire"]),
    ("verify", "cli/verify", &["client", "wire"]),
    (
        "cli",
        "cli",
        &[
            "backup",
            "resources",
            "verify",
            "client",
            "wire",
            "disk",
            "encryption",
            "raft-store",
            "partition-log",
            "schema-formats",
            "text-encoding",
            "diagnostics",
        ],
    ),
    ("settings", "broker/settings", &["wire"]),
    (
        "engine-raft",
        "broker/engine-raft",
        &[
            "mutant",
            "settings",
            "wire",
            "disk",
            "disk-scheduler",
            "raft-store",
            "partition-log",
            "remote-log",
            "object-storage",
        ],
    ),
    (
        "engine-metadata",
        "broker/engine-metadata",
        &["engine-raft", "mutant", "settings", "wire", "disk", "raft-store"],
    ),
    (
        "engine",
        "broker/engine",
        &[
            "engine-raft",
            "engine-metadata",
            "mutant",
            "wire",
            "disk",
            "raft-store",
            "partition-log",
            "key-index",
            "remote-log",
            "object-storage",
            "encryption",
        ],
    ),
    (
        "api",
        "broker/api",
        &["mutant", "engine", "diagnostics", "schema-formats", "wire", "disk", "raft-store"],
    ),
    ("grpc-server", "broker/grpc", &["api", "engine", "settings", "wire"]),
    ("http-server", "broker/http", &["api", "engine", "schema-formats", "settings", "diagnostics", "wire"]),
    ("kafka-server", "broker/kafka", &["api", "engine", "settings", "wire"]),
    ("push", "broker/push", &["api", "engine", "outbound-http", "settings", "wire"]),
    ("mirror", "broker/mirror", &["mutant", "api", "client", "disk", "engine", "wire"]),
    ("kafka-source", "broker/kafka-source", &["engine", "kafka-server", "mirror", "outbound-http", "wire"]),
    ("text-frontend", "broker/examples/text-frontend", &["api", "engine", "wire"]),
    ("local-cluster", "broker/local", &["client", "resources", "wire"]),
    (
        "broker",
        "broker",
        &[
            "mutant",
            "api",
            "engine",
            "grpc-server",
            "http-server",
            "kafka-server",
            "kafka-source",
            "local-cluster",
            "cli",
            "text-encoding",
            "outbound-http",
            "push",
            "mirror",
            "object-storage",
            "settings",
            "source-commit",
            "wire",
            "disk",
            "encryption",
            "raft-store",
        ],
    ),
    (
        "cluster-test",
        "cluster-test",
        &[
            "mutant",
            "broker",
            "api",
            "engine",
            "local-cluster",
            "verify",
            "client",
            "raft-store",
            "partition-log",
            "disk",
            "encryption",
            "object-storage",
            "remote-log",
            "settings",
            "wire",
        ],
    ),
];

const ENGINE_SOURCES: [&str; 3] =
    ["broker/engine-raft/src/", "broker/engine-metadata/src/", "broker/engine/src/"];

/// The top-level modules of the `engine` crates, lowest layer first, each with the modules that it may import.
const ALLOWED_ENGINE_IMPORTS: &[(&str, &[&str])] = &[
    ("runtime", &[]),
    ("config", &["runtime"]),
    ("raft", &["runtime", "config"]),
    ("chunked_map", &[]),
    ("offset_gaps", &["runtime"]),
    ("group", &["chunked_map", "offset_gaps"]),
    ("queue", &["group", "offset_gaps"]),
    ("transaction", &["chunked_map", "group"]),
    ("schema", &[]),
    (
        "metadata",
        &[
            "chunked_map",
            "offset_gaps",
            "schema",
            "transaction",
            "queue",
            "group",
            "raft",
            "runtime",
            "config",
        ],
    ),
    (
        "partition",
        &[
            "metadata",
            "offset_gaps",
            "chunked_map",
            "transaction",
            "queue",
            "group",
            "raft",
            "runtime",
            "config",
        ],
    ),
    ("security", &["metadata", "chunked_map"]),
];

/// The top-level modules of `api`, lowest layer first, each with the modules that it may import.
const ALLOWED_API_IMPORTS: &[(&str, &[&str])] = &[
    ("metrics", &[]),
    ("access", &["metrics"]),
    ("routing", &["access", "metrics"]),
    ("schemas", &["access", "metrics"]),
    ("topics", &["routing", "access"]),
    ("records", &["topics", "schemas", "routing", "access", "metrics"]),
    ("groups", &["records", "schemas", "routing", "access", "metrics"]),
    ("backup", &["groups", "records", "topics", "routing", "access"]),
    ("transactions", &["groups", "records", "access"]),
    ("queues", &["groups", "records", "topics", "schemas", "routing", "access", "metrics"]),
    ("mirrors", &["queues", "records", "topics", "routing", "access"]),
    (
        "produce",
        &["queues", "transactions", "groups", "records", "topics", "schemas", "routing", "access", "metrics"],
    ),
    (
        "cluster",
        &[
            "mirrors",
            "produce",
            "queues",
            "transactions",
            "groups",
            "backup",
            "records",
            "topics",
            "schemas",
            "routing",
            "access",
            "metrics",
        ],
    ),
];

/// Third-party crates that may only be used in certain places, as (crate name, allowed path prefixes).
const RESTRICTED_CRATES: &[(&str, &[&str])] = &[
    (
        "openraft",
        &[
            "raft-store/src/",
            "raft-store/tests/",
            "raft-store/benches/",
            "broker/engine-raft/src/raft/",
            "broker/engine-metadata/src/metadata/",
            "broker/engine/src/partition/",
            "broker/engine-raft/src/runtime/",
            // Looks for the crate name in profiles.
            "cluster-test/src/bin/perf/counts/callgrind.rs",
            // Uses the crate name as a log filter target.
            "broker/src/logging.rs",
        ],
    ),
    ("bincode", &["raft-store/src/envelope_codec"]),
    (
        "hyper",
        &[
            "broker/http/src/",
            "broker/grpc/src/",
            "broker/push/src/",
            "client/src/",
            "broker/engine-raft/src/raft/transport",
            "broker/engine-raft/src/runtime/http_executor",
            "examples/push/",
        ],
    ),
    (
        "clap",
        &[
            "cli/src/",
            "cli/tests/",
            "broker/src/main.rs",
            "broker/src/commands/",
            "broker/local/src/",
            "raft-store/benches/",
            "cluster-test/src/bin/",
        ],
    ),
];

/// Path prefixes that may use `std::fs` directly: the `disk` crate, and code that handles the operator's
/// files rather than broker data.
const STD_FS_ALLOWED_PATHS: &[&str] = &[
    "storage/disk/",
    // Reads the scheduler's statistics.
    "raft-store/src/wal/cpu_pressure.rs",
    // Corrupts the files of sled, which does not use `Disk`.
    "storage/key-index/src/index/tests.rs",
    // Regenerates files in the source tree.
    "broker/engine-metadata/src/metadata/topic/setting_table/tests.rs",
    // A key file is the operator's file, and may be a pipe.
    "storage/encryption/src/key_source.rs",
    // Real processes with real files: never part of a simulated broker.
    "broker/local/src/",
    "broker/src/commands/",
    // Reads cgroup information from the kernel, which is not on a broker's disk.
    "broker/engine-raft/src/runtime/process_memory_limit.rs",
    // Reads the configuration file before the node is created.
    "broker/src/config/",
    // Certificates are the operator's files, not broker data.
    "broker/src/tls_cert_reloading.rs",
    // Reads the files named by `ALTAIR_CA` and similar environment variables.
    "client/src/config.rs",
    // Reads the user's own files.
    "cli/src/",
    "cli/resources/src/file",
    "client/examples/",
    "cluster-test/",
    // Stores objects in a local directory chosen by the operator.
    "storage/object-storage/src/local_directory_store.rs",
    // Reads the token files that cloud providers mount into containers.
    "storage/object-storage/src/aws_credential_provider",
    // Reads the credentials file of the AWS tools.
    "storage/object-storage/src/aws_profile.rs",
    // Histories are local files of the user who runs the check.
    "cli/verify/",
    "wire/build.rs",
    // Lists the web console's asset files.
    "broker/http/build.rs",
];

/// A stale entry would silently disable a rule, or leave an exception that nothing needs.
#[test]
fn tables_name_existing_paths() {
    let files = workspace_files(".rs");
    let mut prefixes: Vec<String> = Vec::new();
    for (module, _) in ALLOWED_ENGINE_IMPORTS {
        let paths = ENGINE_SOURCES.map(|directory| format!("{directory}{module}"));
        assert!(
            files.iter().any(|file| paths.iter().any(|path| file.starts_with(path))),
            "{module} does not exist"
        );
    }
    prefixes.extend(ALLOWED_API_IMPORTS.iter().map(|(module, _)| format!("broker/api/src/{module}")));
    for (_, paths) in RESTRICTED_CRATES {
        prefixes.extend(paths.iter().copied().map(String::from));
    }
    prefixes.extend(STD_FS_ALLOWED_PATHS.iter().chain(CLIENT_NEUTRAL_PATHS).copied().map(String::from));
    prefixes.retain(|prefix| !files.iter().any(|file| file.starts_with(prefix.as_str())));
    assert!(prefixes.is_empty(), "no Rust file matches {prefixes:#?}");
}

#[test]
fn crates_depend_downwards_only() {
    let names: BTreeSet<&str> = ALLOWED_CRATE_DEPS.iter().map(|(name, ..)| *name).collect();
    let mut violations = Vec::new();
    for (name, directory, allowed) in ALLOWED_CRATE_DEPS {
        let manifest = read_file(&format!("{directory}/Cargo.toml"));
        for dependency in normal_dependencies(&manifest) {
            if names.contains(dependency.as_str()) && !allowed.contains(&dependency.as_str()) {
                violations.push(format!("{name} -> {dependency}"));
            }
        }
    }
    assert!(violations.is_empty(), "crates with disallowed dependencies: {violations:#?}");
}

#[test]
fn modules_import_downwards_only() {
    let mut violations = Vec::new();
    let engine = ENGINE_SOURCES.map(|directory| (directory, ALLOWED_ENGINE_IMPORTS));
    for (directory, allowed_imports) in engine.into_iter().chain([("broker/api/src/", ALLOWED_API_IMPORTS)]) {
        let allowed_imports: BTreeMap<&str, &[&str]> = allowed_imports.iter().copied().collect();
        for source in rust_sources().iter().filter(|source| source.path.starts_with(directory)) {
            let module = top_module(&source.path[directory.len()..]);
            let Some(allowed) = allowed_imports.get(module) else { continue };
            for used in imported_top_modules(&source.code()) {
                if used != module
                    && allowed_imports.contains_key(used.as_str())
                    && !allowed.contains(&used.as_str())
                {
                    violations.push(format!("{}: {module} -> {used}", source.path));
                }
            }
        }
    }
    violations.dedup();
    assert!(violations.is_empty(), "modules with disallowed imports: {violations:#?}");
}

#[test]
fn cli_opens_data_directories_only_in_log_commands() {
    let mut violations = Vec::new();
    for source in rust_sources().iter().filter(|source| source.path.starts_with("cli/src/")) {
        let uses_storage_crate =
            ["raft_store", "partition_log", "disk"].iter().any(|name| uses_crate(source, name));
        if uses_storage_crate && !source.path.starts_with("cli/src/command/data_dir_dump") {
            violations.push(source.path.clone());
        }
    }
    assert!(
        violations.is_empty(),
        "only cli/src/command/data_dir_dump.rs may read data directories: {violations:#?}"
    );
}

#[test]
fn restricted_crates_are_used_only_in_allowed_paths() {
    let mut violations = Vec::new();
    for source in rust_sources() {
        for (name, allowed_paths) in RESTRICTED_CRATES {
            let is_allowed = allowed_paths.iter().any(|prefix| source.path.starts_with(prefix));
            let is_this_test = source.path.starts_with("cluster-test/tests/tidy");
            if !is_allowed && !is_this_test && uses_crate(&source, name) {
                violations.push(format!("{} uses {name}", source.path));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn file_access_and_randomness_use_injected_dependencies() {
    let mut violations = Vec::new();
    for source in rust_sources() {
        let may_use_std_fs = STD_FS_ALLOWED_PATHS.iter().any(|prefix| source.path.starts_with(prefix));
        let in_tests = source.path.contains("/tests/") || source.path.contains("/benches/");
        let code = source.code();
        if !may_use_std_fs && !in_tests && code.contains("std::fs") {
            violations.push(format!("{}: use disk::Disk instead of std::fs", source.path));
        }
        let is_runtime = source.path.starts_with("broker/engine-raft/src/runtime/");
        if !in_tests && !is_runtime {
            for (pattern, replacement) in
                [("thread_rng(", "runtime::Random"), ("Uuid::new_v4", "runtime::Random")]
            {
                if code.contains(pattern) {
                    violations.push(format!("{}: use {replacement} instead of {pattern}", source.path));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn source_files_stay_within_line_limit() {
    let mut violations = Vec::new();
    for source in rust_sources() {
        let lines = source.code().lines().count();
        let limit = if source.path.ends_with("/main.rs") { MAX_MAIN_LINES } else { MAX_FILE_LINES };
        let is_test = source.path.contains("/tests/") || source.path.ends_with("tests.rs");
        if lines > limit && !is_test {
            violations.push(format!("{}: {lines} lines exceed the limit of {limit}", source.path));
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn file_names_have_one_subject() {
    let mut paths = [".rs", ".go", ".js", ".py"].map(workspace_files).concat();
    paths.retain(|path| path.contains("_and_"));
    assert!(paths.is_empty(), "split these files, or name them after their one subject: {paths:#?}");
}

#[test]
fn source_tree_has_no_unfinished_work_markers() {
    // The markers are split in two so that this file does not match itself.
    let markers =
        [["FIX", "ME"], ["TO", "DO"], ["XX", "X"], ["dbg", "!("], ["todo", "!("], ["unimplemented", "!("]];
    let mut violations = Vec::new();
    for source in rust_sources() {
        for (line_number, line) in (1..).zip(source.text.lines()) {
            for marker in markers.iter().map(|parts| parts.concat()) {
                if line.contains(&marker) {
                    violations.push(format!("{}:{line_number}: {marker}", source.path));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Messages from these directories reach all kinds of clients, so they must not mention `altair-cli` or its
/// flags. Each frontend adds its own hints.
const CLIENT_NEUTRAL_PATHS: &[&str] = &[
    "broker/api/src/",
    "broker/engine/src/",
    "broker/engine-metadata/src/",
    "broker/engine-raft/src/",
    "broker/grpc/src/",
    "broker/http/src/",
    "broker/kafka/src/",
    "broker/kafka-source/src/",
    "broker/push/src/",
    "client/src/",
];

#[test]
fn client_neutral_messages_do_not_mention_cli() {
    let mentions_flag =
        |line: &str| line.split("--").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()));
    let mentions_cli = |line: &str| line.replace("altair-client", "").contains("altair-cli");
    assert!(mentions_flag("\"or --rf 1\"") && !mentions_flag("a - -b"));
    let mut violations = Vec::new();
    for source in rust_sources() {
        let is_client_neutral =
            CLIENT_NEUTRAL_PATHS.iter().any(|directory| source.path.starts_with(directory));
        let is_test = source.path.contains("/tests/") || source.path.ends_with("tests.rs");
        if is_client_neutral && !is_test {
            let code = source.code();
            let lines = code.lines().filter(|line| mentions_cli(line) || mentions_flag(line));
            violations.extend(lines.map(|line| format!("{}: {}", source.path, line.trim())));
        }
    }
    assert!(
        violations.is_empty(),
        "these messages reach all clients and must not mention the CLI or its flags: {violations:#?}"
    );
}

#[test]
fn every_module_has_doc_comment() {
    let mut violations = Vec::new();
    for source in rust_sources() {
        let is_tests = source.path.ends_with("/tests.rs");
        if source.path.contains("/src/") && !is_tests && !source.text.trim_start().starts_with("//!") {
            violations.push(source.path);
        }
    }
    assert!(violations.is_empty(), "missing module doc comment in {violations:#?}");
}

#[test]
fn relative_links_in_docs_resolve() {
    let mut violations = Vec::new();
    for path in workspace_files(".md") {
        let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
        for link in relative_links(&read_file(&path)) {
            let target = tree::workspace_root().join(directory).join(&link);
            if !target.exists() {
                violations.push(format!("{path}: {link}"));
            }
        }
    }
    assert!(violations.is_empty(), "broken links: {violations:#?}");
}

#[test]
fn every_dependency_is_documented() {
    let reasons = read_file("docs/dependencies.md");
    let manifest = read_file("Cargo.toml");
    let section = manifest.split("[workspace.dependencies]").nth(1).unwrap().split("\n[").next().unwrap();
    let mut violations = Vec::new();
    for line in section.lines().filter(|line| !line.starts_with('#') && !line.contains("path =")) {
        let Some((name, _)) = line.split_once('=') else { continue };
        if !reasons.contains(&format!("`{}`", name.trim())) {
            violations.push(name.trim().to_owned());
        }
    }
    assert!(violations.is_empty(), "docs/dependencies.md has no entry for {violations:#?}");
}

/// Returns the crate names under `[dependencies]` and `[build-dependencies]` in a manifest.
fn normal_dependencies(manifest: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut in_section = false;
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            in_section = line == "[dependencies]" || line == "[build-dependencies]";
        } else if in_section && let Some((name, _)) = line.split_once(['.', '=', ' ']) {
            names.push(name.to_owned());
        }
    }
    names
}

/// Returns the top-level module of a file, given its path relative to `src/`.
fn top_module(path: &str) -> &str {
    path.split('/').next().unwrap_or_default().trim_end_matches(".rs")
}

/// Returns the first segment of every `crate::…` path, including those in a `use crate::{…}` list.
fn imported_top_modules(code: &str) -> BTreeSet<String> {
    let mut modules = BTreeSet::new();
    for part in code.split("crate::").skip(1) {
        if let Some(list) = part.strip_prefix('{') {
            let list = list.split("};").next().unwrap_or_default();
            let mut depth = 0_i32;
            let mut identifier = String::new();
            for ch in list.chars() {
                match ch {
                    '{' => depth += 1,
                    '}' => depth -= 1,
                    _ => {}
                }
                if depth == 0 && (ch.is_alphanumeric() || ch == '_') {
                    identifier.push(ch);
                } else if !identifier.is_empty() {
                    modules.insert(std::mem::take(&mut identifier));
                }
            }
        } else {
            modules.insert(part.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect());
        }
    }
    modules
}

/// Returns true if the code refers to the crate, that is, contains `name::` other than at the end of a longer
/// path or identifier.
fn uses_crate(source: &SourceFile, name: &str) -> bool {
    let needle = format!("{name}::");
    let code = source.code();
    code.match_indices(&needle).any(|(index, _)| {
        let before = code.get(..index).and_then(|text| text.chars().next_back());
        !matches!(before, Some(c) if c.is_alphanumeric() || c == '_' || c == ':')
    })
}

/// Returns the targets of all Markdown links (`[text](target)`) that refer to files in the repository.
fn relative_links(markdown: &str) -> Vec<String> {
    let mut links = Vec::new();
    for part in markdown.split("](").skip(1) {
        let Some(target) = part.split(')').next() else { continue };
        let target = target.split('#').next().unwrap_or_default();
        let is_external = target.is_empty()
            || target.contains("://")
            || target.contains(' ')
            || target.starts_with("mailto:");
        if !is_external {
            links.push(target.to_owned());
        }
    }
    links
}

#[test]
fn lint_helpers_parse_source_correctly() {
    let source = |text: &str| SourceFile { path: "x.rs".into(), text: text.into() };
    assert!(uses_crate(&source("use openraft::Raft;"), "openraft"));
    assert!(!uses_crate(&source("use my_openraft::Raft;"), "openraft"));
    assert!(!uses_crate(&source("// openraft::Raft is named in a comment\n"), "openraft"));
    assert!(!uses_crate(&source("use raft_store::disk::X;"), "disk"));
    assert_eq!(
        imported_top_modules("use crate::{a::b, c::{d, e}};\ncrate::f::g()"),
        BTreeSet::from(["a", "b", "c", "f"].map(String::from))
    );
    assert_eq!(
        normal_dependencies("[dependencies]\na.workspace = true\nb = \"1\"\n[dev-dependencies]\nc = \"1\"\n"),
        ["a", "b"]
    );
    assert_eq!(source("a\n#[cfg(test)]\nmod tests {\n b\n}\n").code(), "a\n");
}
