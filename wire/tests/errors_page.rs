//! Checks that the error table is complete and that `docs/errors.md` matches it.
//!
//! To regenerate the page, run `ALTAIR_BLESS=1 cargo test -p altair-wire --test integration errors_page`.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;

use altair_wire::error_code::ErrorCode;

const SECTIONS: [(&str, &str); 11] = [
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
    let codes: Vec<_> = ErrorCode::ALL.iter().map(|entry| entry.code()).collect();
    assert!(codes.is_sorted_by(|a, b| a < b), "codes must be unique and ascending");
    let names: BTreeSet<_> = ErrorCode::ALL.iter().map(|entry| entry.name()).collect();
    assert_eq!(names.len(), ErrorCode::ALL.len());
    for entry in ErrorCode::ALL {
        assert_eq!(ErrorCode::from_code(entry.code()), Some(*entry));
        assert_eq!(ErrorCode::from_code(&entry.code()[4..]), Some(*entry));
        assert_eq!(ErrorCode::from_code(&entry.code().to_lowercase()), Some(*entry));
        assert_eq!(ErrorCode::from_name(entry.name()), Some(*entry));
    }
    for invalid in ["", "ALT-", "ALT-0000", "ALT", "äöü", "2107x"] {
        assert_eq!(ErrorCode::from_code(invalid), None, "{invalid:?}");
    }
}

#[test]
fn every_error_has_valid_codes_and_texts() {
    for entry in ErrorCode::ALL {
        let code = entry.code();
        assert_eq!(code.len(), 8, "{code}");
        assert!(SECTIONS.iter().any(|(prefix, _)| code.starts_with(prefix)), "{code} is not in any section");
        assert!((1..=16).contains(&entry.grpc_code()), "{code}");
        assert!((400..=599).contains(&entry.http_status()), "{code}");
        assert!((-1..=130).contains(&entry.kafka_number()) && entry.kafka_number() != 0, "{code}");
        assert!(
            entry.title().len() > 10 && !entry.title().ends_with('.'),
            "{code}: the title must be a phrase without a final period"
        );
        assert!(
            entry.cause().len() > 30 && entry.cause().ends_with('.'),
            "{code}: the cause must be complete sentences"
        );
        assert!(
            entry.next_step().len() > 10 && !entry.next_step().ends_with('.'),
            "{code}: the next step must be a phrase without a final period"
        );
        assert!(entry.help().contains(entry.cause()) && entry.help().contains(entry.next_step()), "{code}");
        let snake = entry.name().chars().all(|c| c.is_ascii_lowercase() || c == '_');
        assert!(snake, "{code}: the name must be in snake case");
    }
}

/// Error texts are shown to all kinds of clients, so they must not mention CLI commands or flags.
#[test]
fn only_the_command_field_mentions_the_cli() {
    for entry in ErrorCode::ALL {
        for text in [entry.title(), entry.cause(), entry.next_step()] {
            assert!(!text.contains("altair") && !text.contains("--"), "{entry}: {text}");
        }
        assert!(entry.command().is_none_or(|command| command.starts_with("altair-cli ")), "{entry}");
        assert!(entry.help().contains(entry.command().unwrap_or_default()), "{entry}");
    }
}

/// Every documentation page that an error refers to must exist and cover the relevant settings.
#[test]
fn referenced_documentation_pages_exist() {
    let root: PathBuf = [env!("CARGO_MANIFEST_DIR"), ".."].iter().collect();
    let mut referenced = BTreeSet::new();
    for entry in ErrorCode::ALL {
        let texts = [entry.title(), entry.cause(), entry.next_step()];
        let words = texts.into_iter().flat_map(str::split_whitespace);
        let pages = words
            .map(|word| word.trim_end_matches(['.', ',', ';', ':']))
            .filter(|word| word.ends_with(".md"));
        referenced.extend(pages.map(|page| (entry.code(), page)));
    }
    for (code, page) in &referenced {
        assert!(root.join(page).is_file(), "{code} refers to the missing page {page}");
    }
    let text = |page: &str| std::fs::read_to_string(root.join(page)).unwrap();
    assert!(
        referenced.contains(&("ALT-2105", "docs/topics.md"))
            && text("docs/topics.md").contains("`max_batch_bytes`")
    );
    assert!(
        referenced.contains(&("ALT-2105", "docs/config.md"))
            && text("docs/config.md").contains("`storage.data_dir`")
    );
}

#[test]
fn overload_errors_are_retriable_and_definite() {
    for entry in
        [ErrorCode::Overloaded, ErrorCode::StorageFull, ErrorCode::NotEnoughReplicas, ErrorCode::NotLeader]
    {
        assert!(entry.retriable() && entry.definite(), "{entry}");
    }
    for entry in
        [ErrorCode::OutcomeUnknown, ErrorCode::ConnectionLost, ErrorCode::Internal, ErrorCode::StorageFault]
    {
        assert!(!entry.definite(), "{entry}");
    }
}

#[test]
fn errors_page_is_up_to_date() {
    let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "..", "docs", "errors.md"].iter().collect();
    let page = render_page();
    if std::env::var_os("ALTAIR_BLESS").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &page).unwrap();
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        stored == page,
        "docs/errors.md is stale: run `ALTAIR_BLESS=1 cargo test -p altair-wire --test integration errors_page` and commit it"
    );
}

fn render_page() -> String {
    let mut out = String::from(
        "# Errors\n\n<!-- Generated from wire/src/error_code/table.rs: ALTAIR_BLESS=1 cargo test -p \
             altair-wire --test integration errors_page -->\n\nEvery error has a code that is the same in gRPC, HTTP, \
             logs and the CLI. Run `altair-cli error 2107` to explain\none error, or `altair-cli error -o \
             wide` to list all errors with their gRPC, HTTP and Kafka codes and their\n`altair-cli` exit \
             codes.\n\nThe HTTP status is shown in parentheses. *Retriable* means that the same request may \
             succeed later or on another\nbroker. A failed request had no effect unless its error is marked \
             *may have taken effect*.\n",
    );
    for (prefix, title) in SECTIONS {
        write!(out, "\n## {title}\n").unwrap();
        for entry in ErrorCode::ALL.iter().filter(|entry| entry.code().starts_with(prefix)) {
            let retriable = if entry.retriable() { ", retriable" } else { "" };
            let indefinite = if entry.definite() { "" } else { ", may have taken effect" };
            let (name, status) = (entry.name(), entry.http_status());
            write!(
                out,
                "\n### {}\n\n`{name}` ({status}{retriable}{indefinite}): {}\n\n",
                entry.code(),
                entry.cause()
            )
            .unwrap();
            let command = entry.command().map(|command| format!(" `{command}`")).unwrap_or_default();
            writeln!(out, "{}.{command}", capitalized(entry.next_step())).unwrap();
        }
    }
    out
}

/// Capitalizes the first character of a phrase.
fn capitalized(phrase: &str) -> String {
    let mut chars = phrase.chars();
    chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).collect()
}
