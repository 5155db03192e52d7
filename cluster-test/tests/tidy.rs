//! Source-tree lints, run as tests: allowed dependencies between crates and modules, file length limits, and
//! forbidden code.
//!
//! The lints read the source tree as plain text. Exceptions to a rule belong in a table in this file, with a
//! reason, not in the code being checked.

#[path = "tidy/api.rs"]
mod api;
#[path = "tidy/circles.rs"]
mod circles;
#[path = "tidy/tree.rs"]
mod tree;

use std::collections::{BTreeMap, BTreeSet};

use tree::{Source, sources, text, workspace_files};

/// Maximum number of lines in a source file, excluding comments and tests.
const FILE_LINES_MAX: usize = 800;
/// Maximum number of lines in a `main.rs`.
const MAIN_LINES_MAX: usize = 80;

/// The workspace crates that each crate may depend on, as (name, directory, allowed dependencies).
/// Dependencies only point to lower layers. A protocol frontend sits above the engine and does not depend on
/// any other frontend.
const CRATE_ARROWS: &[(&str, &str, &[&str])] = &[
    ("wire", "wire", &[]),
    ("disk", "disk", &[]),
    ("raft-store", "raft-store", &["disk"]),
    ("partition-log", "partition-log", &["disk", "wire"]),
    ("plain-text", "plain-text", &[]),
    ("why", "why", &[]),
    ("client", "client", &["wire"]),
    ("backup", "backup", &["client", "wire"]),
    ("verify", "verify", &["client", "wire"]),
    (
        "cli",
        "cli",
        &["backup", "verify", "client", "wire", "disk", "raft-store", "partition-log", "plain-text", "why"],
    ),
    ("settings", "broker/settings", &[]),
    ("engine", "broker/engine", &["settings", "wire", "disk", "raft-store", "partition-log"]),
    ("api", "broker/api", &["engine", "why", "wire", "disk", "raft-store"]),
    ("grpc-server", "broker/grpc", &["api", "engine", "settings", "wire"]),
    ("http-server", "broker/http", &["api", "engine", "settings", "why", "wire"]),
    ("kafka-server", "broker/kafka", &["api", "engine", "settings", "wire"]),
    ("push", "broker/push", &["api", "engine", "settings", "wire"]),
    ("text-door", "broker/examples/text-door", &["api", "engine", "wire"]),
    ("local-cluster", "broker/local", &["client", "wire"]),
    (
        "broker",
        "broker",
        &[
            "api",
            "engine",
            "grpc-server",
            "http-server",
            "kafka-server",
            "local-cluster",
            "cli",
            "plain-text",
            "push",
            "settings",
            "wire",
            "disk",
            "raft-store",
        ],
    ),
    (
        "cluster-test",
        "cluster-test",
        &[
            "broker",
            "api",
            "engine",
            "local-cluster",
            "verify",
            "client",
            "raft-store",
            "partition-log",
            "disk",
            "wire",
        ],
    ),
];

/// The top-level modules of `engine`, lowest layer first, each with the modules that it may import.
const ENGINE_ARROWS: &[(&str, &[&str])] = &[
    ("runtime", &[]),
    ("config", &["runtime"]),
    ("raft", &["runtime", "config"]),
    ("group", &[]),
    ("queue", &["group"]),
    ("transaction", &["group"]),
    ("metadata", &["transaction", "queue", "group", "raft", "runtime", "config"]),
    ("partition", &["metadata", "transaction", "queue", "raft", "runtime", "config"]),
    ("security", &["metadata"]),
];

/// The top-level modules of `api`, lowest layer first, each with the modules that it may import.
const API_ARROWS: &[(&str, &[&str])] = &[
    ("metrics", &[]),
    ("access", &["metrics"]),
    ("routes", &["access", "metrics"]),
    ("records", &["routes", "access", "metrics"]),
    ("classic", &["groups", "records", "routes", "access", "metrics"]),
    ("groups", &["classic", "records", "routes", "access", "metrics"]),
    ("queues", &["groups", "records", "routes", "access", "metrics"]),
    ("cluster", &["queues", "groups", "records", "routes", "access", "metrics"]),
];

/// Third-party crates that may only be used in certain places, as (crate name, allowed path prefixes).
const CONFINED: &[(&str, &[&str])] = &[
    (
        "openraft",
        &[
            "raft-store/",
            "broker/engine/src/raft/",
            "broker/engine/src/metadata/",
            "broker/engine/src/partition/",
            "broker/engine/src/runtime/",
            // Uses the crate name as a log filter target.
            "broker/src/telemetry.rs",
        ],
    ),
    ("bincode", &["raft-store/src/codec"]),
    (
        "hyper",
        &[
            "broker/http/src/",
            "broker/grpc/src/",
            "broker/push/src/",
            "client/src/",
            "broker/engine/src/raft/transport",
            "broker/engine/src/runtime/http_executor",
            "examples/push/",
        ],
    ),
    (
        "clap",
        &[
            "cli/",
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
const FILES_OUTSIDE_DISK: &[&str] = &[
    "disk/",
    // Real processes with real files: never part of a simulated broker.
    "broker/local/src/",
    "broker/src/commands/",
    // Reads cgroup information from the kernel, which is not on a broker's disk.
    "broker/engine/src/runtime/memory.rs",
    // Reads the configuration file before the node is created.
    "broker/src/config/",
    // Certificates are the operator's files, not broker data.
    "broker/src/certificates.rs",
    // Reads the files named by `ALTAIR_CA` and similar environment variables.
    "client/src/config.rs",
    // Reads the user's own files.
    "cli/",
    "client/examples/",
    "cluster-test/",
    // Stores backups in a local directory chosen by the operator.
    "backup/src/place/folder.rs",
    // Reads the token files that cloud providers mount into containers.
    "backup/src/place/credentials",
    // Histories are local files of the user who runs the check.
    "verify/",
    "wire/build.rs",
    // Lists the web console's asset files.
    "broker/http/build.rs",
];

#[test]
fn crates_depend_downwards_only() {
    let names: BTreeSet<&str> = CRATE_ARROWS.iter().map(|(name, ..)| *name).collect();
    let mut wrong = Vec::new();
    for (name, folder, allowed) in CRATE_ARROWS {
        let manifest = text(&format!("{folder}/Cargo.toml"));
        for dependency in normal_dependencies(&manifest) {
            if names.contains(dependency.as_str()) && !allowed.contains(&dependency.as_str()) {
                wrong.push(format!("{name} -> {dependency}"));
            }
        }
    }
    assert!(wrong.is_empty(), "crates with disallowed dependencies: {wrong:#?}");
}

#[test]
fn modules_import_downwards_only() {
    let mut wrong = Vec::new();
    for (folder, arrows) in [("broker/engine/src/", ENGINE_ARROWS), ("broker/api/src/", API_ARROWS)] {
        let arrows: BTreeMap<&str, &[&str]> = arrows.iter().copied().collect();
        for source in sources().iter().filter(|source| source.path.starts_with(folder)) {
            let module = top_module(&source.path[folder.len()..]);
            let Some(allowed) = arrows.get(module) else { continue };
            for used in crate_paths(&source.code()) {
                if used != module && arrows.contains_key(used.as_str()) && !allowed.contains(&used.as_str()) {
                    wrong.push(format!("{}: {module} -> {used}", source.path));
                }
            }
        }
    }
    wrong.dedup();
    assert!(wrong.is_empty(), "modules with disallowed imports: {wrong:#?}");
}

#[test]
fn the_cli_opens_data_directories_in_log_commands_only() {
    let mut wrong = Vec::new();
    for source in sources().iter().filter(|source| source.path.starts_with("cli/src/")) {
        let reads = ["raft_store", "partition_log", "disk"].iter().any(|name| names_crate(source, name));
        if reads && !source.path.starts_with("cli/src/command/log") {
            wrong.push(source.path.clone());
        }
    }
    assert!(wrong.is_empty(), "only cli/src/command/log.rs may read data directories: {wrong:#?}");
}

#[test]
fn confined_crates_stay_where_they_are() {
    let mut wrong = Vec::new();
    for source in sources() {
        for (name, places) in CONFINED {
            let at_home = places.iter().any(|place| source.path.starts_with(place));
            let is_this_test = source.path.starts_with("cluster-test/tests/tidy");
            if !at_home && !is_this_test && names_crate(&source, name) {
                wrong.push(format!("{} uses {name}", source.path));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn files_clocks_and_tasks_go_through_their_seam() {
    let mut wrong = Vec::new();
    for source in sources() {
        let outside = FILES_OUTSIDE_DISK.iter().any(|place| source.path.starts_with(place));
        let in_tests = source.path.contains("/tests/") || source.path.contains("/benches/");
        let code = source.code();
        if !outside && !in_tests && code.contains("std::fs") {
            wrong.push(format!("{}: use disk::Disk instead of std::fs", source.path));
        }
        let is_seam = source.path.starts_with("broker/engine/src/runtime/");
        if !in_tests && !is_seam {
            for (word, instead) in [("thread_rng(", "runtime::Random"), ("Uuid::new_v4", "runtime::Random")] {
                if code.contains(word) {
                    wrong.push(format!("{}: use {instead} instead of {word}", source.path));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn files_stay_short_enough_to_read() {
    let mut wrong = Vec::new();
    for source in sources() {
        let lines = source.code().lines().count();
        let bound = if source.path.ends_with("/main.rs") { MAIN_LINES_MAX } else { FILE_LINES_MAX };
        let is_test = source.path.contains("/tests/") || source.path.ends_with("tests.rs");
        if lines > bound && !is_test {
            wrong.push(format!("{}: {lines} lines exceed the limit of {bound}", source.path));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn nothing_unfinished_is_left_in_the_tree() {
    // The markers are split in two so that this file does not match itself.
    let words =
        [["FIX", "ME"], ["TO", "DO"], ["XX", "X"], ["dbg", "!("], ["todo", "!("], ["unimplemented", "!("]];
    let mut wrong = Vec::new();
    for source in sources() {
        for (number, line) in (1..).zip(source.text.lines()) {
            for word in words.iter().map(|parts| parts.concat()) {
                if line.contains(&word) {
                    wrong.push(format!("{}:{number}: {word}", source.path));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Messages from these directories reach all kinds of clients, so they must not mention `altair-cli` or its
/// flags. Each frontend adds its own hints.
const FOR_EVERY_CLIENT: &[&str] = &[
    "broker/api/src/",
    "broker/engine/src/",
    "broker/grpc/src/",
    "broker/http/src/",
    "broker/kafka/src/",
    "broker/push/src/",
    "client/src/",
];

#[test]
fn texts_for_every_client_name_no_command_line() {
    let names_flag = |line: &str| {
        line.split("--").skip(1).any(|rest| rest.starts_with(|letter: char| letter.is_ascii_lowercase()))
    };
    let names_program = |line: &str| line.replace("altair-client", "").contains("altair-cli");
    assert!(names_flag("\"or --rf 1\"") && !names_flag("a - -b"));
    let mut wrong = Vec::new();
    for source in sources() {
        let is_meant = FOR_EVERY_CLIENT.iter().any(|folder| source.path.starts_with(folder));
        let is_test = source.path.contains("/tests/") || source.path.ends_with("tests.rs");
        if is_meant && !is_test {
            let code = source.code();
            let lines = code.lines().filter(|line| names_program(line) || names_flag(line));
            wrong.extend(lines.map(|line| format!("{}: {}", source.path, line.trim())));
        }
    }
    assert!(
        wrong.is_empty(),
        "these messages reach all clients and must not mention the CLI or its flags: {wrong:#?}"
    );
}

#[test]
fn every_module_says_what_it_is() {
    let mut wrong = Vec::new();
    for source in sources() {
        let is_tests = source.path.ends_with("/tests.rs");
        if source.path.contains("/src/") && !is_tests && !source.text.trim_start().starts_with("//!") {
            wrong.push(source.path);
        }
    }
    assert!(wrong.is_empty(), "missing module doc comment in {wrong:#?}");
}

#[test]
fn links_in_the_docs_lead_somewhere() {
    let mut wrong = Vec::new();
    for path in workspace_files(".md") {
        let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
        for link in relative_links(&text(&path)) {
            let target = tree::root().join(folder).join(&link);
            if !target.exists() {
                wrong.push(format!("{path}: {link}"));
            }
        }
    }
    assert!(wrong.is_empty(), "broken links: {wrong:#?}");
}

#[test]
fn every_dependency_has_a_reason_in_the_docs() {
    let reasons = text("docs/dependencies.md");
    let manifest = text("Cargo.toml");
    let section = manifest.split("[workspace.dependencies]").nth(1).unwrap().split("\n[").next().unwrap();
    let mut wrong = Vec::new();
    for line in section.lines().filter(|line| !line.starts_with('#') && !line.contains("path =")) {
        let Some((name, _)) = line.split_once('=') else { continue };
        if !reasons.contains(&format!("`{}`", name.trim())) {
            wrong.push(name.trim().to_owned());
        }
    }
    assert!(wrong.is_empty(), "docs/dependencies.md has no entry for {wrong:#?}");
}

/// Returns the crate names under `[dependencies]` and `[build-dependencies]` in a manifest.
fn normal_dependencies(manifest: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut inside = false;
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            inside = line == "[dependencies]" || line == "[build-dependencies]";
        } else if inside && let Some((name, _)) = line.split_once(['.', '=', ' ']) {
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
fn crate_paths(code: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for part in code.split("crate::").skip(1) {
        if let Some(list) = part.strip_prefix('{') {
            let list = list.split("};").next().unwrap_or_default();
            let mut depth = 0_i32;
            let mut word = String::new();
            for letter in list.chars() {
                match letter {
                    '{' => depth += 1,
                    '}' => depth -= 1,
                    _ => {}
                }
                if depth == 0 && (letter.is_alphanumeric() || letter == '_') {
                    word.push(letter);
                } else if !word.is_empty() {
                    found.insert(std::mem::take(&mut word));
                }
            }
        } else {
            found.insert(part.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect());
        }
    }
    found
}

/// Returns true if the code refers to the crate, that is, contains `name::` other than at the end of a longer
/// path or identifier.
fn names_crate(source: &Source, name: &str) -> bool {
    let needle = format!("{name}::");
    let code = source.code();
    code.match_indices(&needle).any(|(at, _)| {
        let before = code.get(..at).and_then(|text| text.chars().next_back());
        !matches!(before, Some(c) if c.is_alphanumeric() || c == '_' || c == ':')
    })
}

/// Returns the targets of all Markdown links (`[text](target)`) that refer to files in the repository.
fn relative_links(markdown: &str) -> Vec<String> {
    let mut links = Vec::new();
    for part in markdown.split("](").skip(1) {
        let Some(target) = part.split(')').next() else { continue };
        let target = target.split('#').next().unwrap_or_default();
        let elsewhere = target.is_empty()
            || target.contains("://")
            || target.contains(' ')
            || target.starts_with("mailto:");
        if !elsewhere {
            links.push(target.to_owned());
        }
    }
    links
}

#[test]
fn the_rules_see_what_they_are_meant_to_see() {
    let source = |text: &str| Source { path: "x.rs".into(), text: text.into() };
    assert!(names_crate(&source("use openraft::Raft;"), "openraft"));
    assert!(!names_crate(&source("use my_openraft::Raft;"), "openraft"));
    assert!(!names_crate(&source("// openraft::Raft is named in a comment\n"), "openraft"));
    assert!(!names_crate(&source("use raft_store::disk::X;"), "disk"));
    assert_eq!(
        crate_paths("use crate::{a::b, c::{d, e}};\ncrate::f::g()"),
        BTreeSet::from(["a", "b", "c", "f"].map(String::from))
    );
    assert_eq!(
        normal_dependencies("[dependencies]\na.workspace = true\nb = \"1\"\n[dev-dependencies]\nc = \"1\"\n"),
        ["a", "b"]
    );
    assert_eq!(source("a\n#[cfg(test)]\nmod tests {\n b\n}\n").code(), "a\n");
}
