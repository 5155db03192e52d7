//! Checks that the error table is complete and that `docs/errors.md` matches it.
//!
//! To regenerate the page, run `ALTAIR_BLESS=1 cargo test -p altair-wire --test errors_page`.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the test")]

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;

use altair_wire::error_code::ErrorCode;

const GROUPS: [(&str, &str); 11] = [
    ("ALT-10", "Requests"),
    ("ALT-11", "Authentication, authorization and quotas"),
    ("ALT-2", "Topics, partitions and configuration"),
    ("ALT-3", "Producing"),
    ("ALT-4", "Consuming"),
    ("ALT-5", "Cluster and leadership"),
    ("ALT-6", "Storage"),
    ("ALT-7", "Clients and backups"),
    ("ALT-80", "Consumer groups"),
    ("ALT-81", "Queues, webhooks and delayed records"),
    ("ALT-9", "Internal errors"),
];

#[test]
fn codes_and_names_are_unique_and_in_order() {
    let codes: Vec<_> = ErrorCode::ALL.iter().map(|row| row.code()).collect();
    assert!(codes.is_sorted_by(|a, b| a < b), "codes must be unique and ascending");
    let names: BTreeSet<_> = ErrorCode::ALL.iter().map(|row| row.name()).collect();
    assert_eq!(names.len(), ErrorCode::ALL.len());
    for row in ErrorCode::ALL {
        assert_eq!(ErrorCode::from_code(row.code()), Some(*row));
        assert_eq!(ErrorCode::from_code(&row.code()[4..]), Some(*row));
        assert_eq!(ErrorCode::from_code(&row.code().to_lowercase()), Some(*row));
        assert_eq!(ErrorCode::from_name(row.name()), Some(*row));
    }
    for wrong in ["", "ALT-", "ALT-0000", "ALT", "äöü", "2107x"] {
        assert_eq!(ErrorCode::from_code(wrong), None, "{wrong:?}");
    }
}

#[test]
fn every_row_has_all_its_forms() {
    for row in ErrorCode::ALL {
        let code = row.code();
        assert_eq!(code.len(), 8, "{code}");
        assert!(GROUPS.iter().any(|(prefix, _)| code.starts_with(prefix)), "{code} is not in any section");
        assert!((1..=16).contains(&row.grpc_code()), "{code}");
        assert!((400..=599).contains(&row.http_status()), "{code}");
        assert!((-1..=130).contains(&row.kafka_number()) && row.kafka_number() != 0, "{code}");
        assert!(
            row.title().len() > 10 && !row.title().ends_with('.'),
            "{code}: the title must be a phrase without a final period"
        );
        assert!(
            row.cause().len() > 30 && row.cause().ends_with('.'),
            "{code}: the cause must be complete sentences"
        );
        assert!(
            row.next_step().len() > 10 && !row.next_step().ends_with('.'),
            "{code}: the next step must be a phrase without a final period"
        );
        assert!(row.help().contains(row.cause()) && row.help().contains(row.next_step()), "{code}");
        let snake = row.name().chars().all(|c| c.is_ascii_lowercase() || c == '_');
        assert!(snake, "{code}: the name must be in snake case");
    }
}

/// Error texts are shown to all kinds of clients, so they must not mention CLI commands or flags.
#[test]
fn only_the_command_of_a_row_speaks_of_the_command_line() {
    for row in ErrorCode::ALL {
        for text in [row.title(), row.cause(), row.next_step()] {
            assert!(!text.contains("altair") && !text.contains("--"), "{row}: {text}");
        }
        assert!(row.command().is_none_or(|command| command.starts_with("altair-cli ")), "{row}");
        assert!(row.help().contains(row.command().unwrap_or_default()), "{row}");
    }
}

/// Every documentation page that an error refers to must exist and cover the relevant settings.
#[test]
fn pages_that_rows_name_are_there() {
    let root: PathBuf = [env!("CARGO_MANIFEST_DIR"), ".."].iter().collect();
    let mut named = BTreeSet::new();
    for row in ErrorCode::ALL {
        let texts = [row.title(), row.cause(), row.next_step()];
        let words = texts.into_iter().flat_map(str::split_whitespace);
        let pages = words
            .map(|word| word.trim_end_matches(['.', ',', ';', ':']))
            .filter(|word| word.ends_with(".md"));
        named.extend(pages.map(|page| (row.code(), page)));
    }
    for (code, page) in &named {
        assert!(root.join(page).is_file(), "{code} refers to the missing page {page}");
    }
    let text = |page: &str| std::fs::read_to_string(root.join(page)).unwrap();
    assert!(
        named.contains(&("ALT-2105", "docs/topics.md"))
            && text("docs/topics.md").contains("`max_batch_bytes`")
    );
    assert!(
        named.contains(&("ALT-2105", "docs/config.md"))
            && text("docs/config.md").contains("`storage.data_dir`")
    );
}

#[test]
fn a_throttled_or_full_broker_is_retriable_and_definite() {
    for row in
        [ErrorCode::Overloaded, ErrorCode::StorageFull, ErrorCode::NotEnoughReplicas, ErrorCode::NotLeader]
    {
        assert!(row.retriable() && row.definite(), "{row}");
    }
    for row in
        [ErrorCode::OutcomeUnknown, ErrorCode::ConnectionLost, ErrorCode::Internal, ErrorCode::StorageFault]
    {
        assert!(!row.definite(), "{row}");
    }
}

#[test]
fn the_errors_page_is_up_to_date() {
    let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "..", "docs", "errors.md"].iter().collect();
    let page = page();
    if std::env::var_os("ALTAIR_BLESS").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &page).unwrap();
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        stored == page,
        "docs/errors.md is stale: run `ALTAIR_BLESS=1 cargo test -p altair-wire --test errors_page` and commit it"
    );
}

fn page() -> String {
    let mut out = String::from(
        "# Errors\n\n<!-- Generated from wire/src/error_code/table.rs: ALTAIR_BLESS=1 cargo test -p \
             altair-wire --test errors_page -->\n\nEvery error has a code that is the same in gRPC, HTTP, \
             logs and the CLI. Run `altair-cli error 2107` to explain\none error, or `altair-cli error -o \
             wide` to list all errors with their gRPC, HTTP and Kafka codes and their\n`altair-cli` exit \
             codes.\n\nThe HTTP status is shown in parentheses. *Retriable* means that the same request may \
             succeed later or on another\nbroker. A failed request had no effect unless its error is marked \
             *may have taken effect*.\n",
    );
    for (prefix, title) in GROUPS {
        write!(out, "\n## {title}\n").unwrap();
        for row in ErrorCode::ALL.iter().filter(|row| row.code().starts_with(prefix)) {
            let retriable = if row.retriable() { ", retriable" } else { "" };
            let doubt = if row.definite() { "" } else { ", may have taken effect" };
            let (name, status) = (row.name(), row.http_status());
            write!(out, "\n### {}\n\n`{name}` ({status}{retriable}{doubt}): {}\n\n", row.code(), row.cause())
                .unwrap();
            let command = row.command().map(|command| format!(" `{command}`")).unwrap_or_default();
            writeln!(out, "{}.{command}", capitalized(row.next_step())).unwrap();
        }
    }
    out
}

/// Capitalizes the first character of a phrase.
fn capitalized(phrase: &str) -> String {
    let mut letters = phrase.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}
