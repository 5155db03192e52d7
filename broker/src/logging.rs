//! Logging setup: one process-wide `tracing` subscriber that writes text or JSON. The most recent events are
//! also kept in memory for diagnostics.

mod stderr_queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::future::ready;
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use disk::locked;
use engine::runtime::{TaskInterval, TaskScope};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use wire::redaction::redact;

pub use crate::config::LogFormat;
use stderr_queue::StderrQueue;

/// Capacity of the in-memory log buffer, in bytes. It holds a few thousand events, or about an hour of a busy
/// broker's log.
const MAX_BUFFERED_BYTES: usize = 256 << 10;

/// The most recent log events. The buffer is global because the subscriber is.
static RECENT_EVENTS: Mutex<RecentLogBuffer> =
    Mutex::new(RecentLogBuffer { events: VecDeque::new(), bytes: 0 });

/// Set once logging is initialized. From then on, nothing else may write to standard error, which can block.
static STDERR_QUEUE: OnceLock<StderrQueue> = OnceLock::new();

/// Interval at which the progress of the log is checked.
const WRITE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Crate names that are accepted as a log filter on their own. Any other bare word is rejected, because it
/// would be taken as a target and silence all other targets.
const KNOWN_CRATES: [&str; 37] = [
    "altair",
    "api",
    "broker",
    "diagnostics",
    "disk",
    "encryption",
    "engine",
    "engine_metadata",
    "engine_raft",
    "grpc_server",
    "h2",
    "http_server",
    "hyper",
    "hyper_util",
    "kafka_server",
    "kafka_source",
    "key_index",
    "local_cluster",
    "mirror",
    "object_storage",
    "openraft",
    "outbound_http",
    "partition_log",
    "push",
    "raft_store",
    "remote_log",
    "rustls",
    "schema_formats",
    "settings",
    "sled",
    "text_encoding",
    "tokio",
    "tokio_util",
    "tonic",
    "tower",
    "tower_http",
    "wire",
];

/// Checks that `level` is a valid log level or filter.
///
/// # Errors
/// Returns a message that names the invalid part and lists the allowed values.
pub fn validate_filter(level: &str) -> Result<(), String> {
    let invalid = |value: &str| {
        let allowed = "error, warn, info, debug or off, optionally per module: info,engine_raft::raft=debug";
        Err(format!("invalid log level {value:?}: must be {allowed}"))
    };
    let parts: Vec<&str> = level.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    let is_module = |word: &str| word.contains("::") || KNOWN_CRATES.contains(&word);
    // Filters with span fields are not checked part by part, because the brackets can contain commas.
    let unknown_part = parts
        .iter()
        .filter(|_| !level.contains('['))
        .find(|part| !part.contains('=') && part.parse::<LevelFilter>().is_err() && !is_module(part));
    match unknown_part {
        Some(part) => invalid(part),
        None if parts.is_empty() || EnvFilter::try_new(level).is_err() => invalid(level),
        None => Ok(()),
    }
}

/// Returns a warning if the filter requests a level more verbose than `max_level`, the most verbose level
/// compiled into the binary.
pub fn unavailable_level_warning(level: &str, max_level: LevelFilter) -> Option<String> {
    let levels =
        level.split(',').filter_map(|part| part.rsplit('=').next()?.trim().parse::<LevelFilter>().ok());
    let requested = levels.max().filter(|requested| *requested > max_level)?;
    Some(
        format!("level {requested} was requested, but the most verbose level in this build is {max_level}")
            .to_lowercase(),
    )
}

/// Adds directives for the current paths of modules that the filter names by an old path, so that existing
/// filters keep working.
fn expand_moved_targets(level: &str) -> String {
    const MOVED: [(&str, &str); 9] = [
        ("broker::grpc", "grpc_server"),
        ("broker::http", "http_server"),
        ("broker::api", "api"),
        ("engine::api", "api"),
        ("broker::group", "engine::group"),
        ("broker::metadata", "engine::metadata"),
        ("broker::partition", "engine::partition"),
        ("broker::raft", "engine::raft"),
        ("broker::runtime", "engine::runtime"),
    ];
    let mut filter = level.to_owned();
    for part in level.split(',').map(str::trim) {
        let name_end = part.find(['=', '[']).unwrap_or(part.len());
        let (name, rest) = part.split_at(name_end);
        if name == "broker" {
            for part in ["engine", "api", "grpc_server", "http_server", "kafka_server", "push"] {
                filter.push_str(&format!(",{part}{rest}"));
            }
        }
        if name == "engine" {
            filter.push_str(&format!(",api{rest}"));
        }
        for (old, new) in MOVED {
            if let Some(submodule) =
                name.strip_prefix(old).filter(|submodule| submodule.is_empty() || submodule.starts_with("::"))
            {
                filter.push_str(&format!(",{new}{submodule}{rest}"));
            }
        }
    }
    expand_renamed_modules(&filter)
}

/// Adds a directive for each module that the filter selects by its released path, but not by its current one.
fn expand_renamed_modules(level: &str) -> String {
    /// One module per line: its released path and its current path.
    const RENAMED: &str = include_str!("logging/renamed_targets.txt");
    let selects = |target: &str, module: &str| {
        module.strip_prefix(target).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    let mut filter = level.to_owned();
    for part in level.split(',').map(str::trim) {
        let (target, rest) = part.split_at(part.find(['=', '[']).unwrap_or(part.len()));
        for (old, new) in RENAMED.lines().filter_map(|line| line.split_once(' ')) {
            if selects(target, old) && !selects(target, new) {
                filter.push_str(&format!(",{new}{rest}"));
            }
        }
    }
    filter
}

/// Adds a directive for each module that the filter names by its re-export in `engine`. A directive for all of `engine`
/// needs none, because it selects every target with that prefix.
fn expand_reexported_modules(level: &str) -> String {
    let mut filter = level.to_owned();
    for part in level.split(',').filter_map(|part| part.trim().strip_prefix("engine::")) {
        filter.push_str(&format!(",engine_raft::{part},engine_metadata::{part}"));
    }
    filter
}

/// Prepends default levels for noisy libraries to the filter. The user's own directives take precedence.
fn with_library_defaults(level: &str) -> String {
    // openraft logs every step of every group, so only its errors are shown by default. Unless the filter
    // mentions openraft, some of its modules are silenced completely. Errors in `openraft::raft` are also
    // returned to the caller, and occur whenever a peer's message reaches a group that is stopping, as in
    // every restart. The core and the storage callbacks log when a group stops, which the health check
    // reports if the stop was unexpected.
    let silenced = if level.contains("openraft") {
        ""
    } else {
        "openraft::raft=off,openraft::core::heartbeat=off,openraft::core::raft_core=off,openraft::storage::callback=off,"
    };
    let filter = expand_reexported_modules(&expand_moved_targets(level));
    format!("openraft=error,{silenced}h2=warn,hyper=warn,tonic=warn,{filter}")
}

/// Starts logging to standard error. `level` is a level or a `tracing` filter such as `info,engine_raft::raft=debug`.
///
/// # Errors
/// Fails if `level` is not a valid filter, or if logging is already initialized.
pub fn init(format: LogFormat, level: &str) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(with_library_defaults(level))
        .with_context(|| format!("invalid log level or filter {level:?}"))?;
    let use_colours = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(use_colours)
        .with_writer(|| StderrAndBufferLogWriter);
    let installed = match format {
        LogFormat::Text => subscriber.try_init(),
        LogFormat::Json => subscriber.json().flatten_event(true).try_init(),
    };
    installed.map_err(|_| anyhow::anyhow!("logging is already initialized"))?;
    let writer = std::thread::Builder::new().name("log-writer".to_owned());
    writer.spawn(|| STDERR_QUEUE.wait().run_writer()).context("starting the log writer")?;
    let queue = STDERR_QUEUE.get_or_init(StderrQueue::default);
    std::panic::set_hook(Box::new(|panic| {
        queue.push(&redact(format_panic(panic)));
        queue.flush();
    }));
    Ok(())
}

fn format_panic(panic: &PanicHookInfo<'_>) -> String {
    let backtrace =
        Some(Backtrace::capture()).filter(|backtrace| backtrace.status() == BacktraceStatus::Captured);
    let backtrace = backtrace.map(|backtrace| backtrace.to_string()).unwrap_or_default();
    format!("thread '{}' {panic}\n{backtrace}", std::thread::current().name().unwrap_or("<unnamed>"))
}

/// Waits for a limited time until the queued events are written. Call it before the process ends.
pub fn flush() {
    STDERR_QUEUE.get().into_iter().for_each(StderrQueue::flush);
}

/// Makes `text` the last line on standard error, even if other threads are still logging. Works without [`init`].
pub fn write_last_line(text: &str) {
    match STDERR_QUEUE.get() {
        Some(queue) => queue.close_with(&format!("{text}\n")),
        // There is nowhere to report that standard error is closed.
        None => drop(writeln!(io::stderr(), "{text}")),
    }
    flush();
}

/// Returns this process's most recent log events, oldest first, formatted as they were logged but without
/// colours.
pub fn recent_events() -> String {
    locked(&RECENT_EVENTS).events.iter().map(|event| strip_colours(event)).collect()
}

/// Spawns a task that reports failing writes to standard error to the health checks, until `tasks` is cancelled.
pub fn spawn_write_monitor(tasks: &TaskScope) {
    tasks.every("writing the log", TaskInterval::new(WRITE_CHECK_INTERVAL).start_now(), (), |()| {
        let result = STDERR_QUEUE.get().map_or(Ok(0), StderrQueue::check);
        if let Ok(dropped @ 1..) = result {
            tracing::warn!(dropped, "dropped log events while standard error was not writable");
        }
        Box::pin(ready(result.map(drop)))
    });
}

struct RecentLogBuffer {
    events: VecDeque<Box<str>>,
    bytes: usize,
}

impl RecentLogBuffer {
    fn push(&mut self, event: &str) {
        self.events.push_back(event.into());
        self.bytes += event.len();
        while self.bytes > MAX_BUFFERED_BYTES {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.len();
        }
    }
}

/// Removes the ANSI colour sequences (`ESC [ … m`) from a log event.
fn strip_colours(event: &str) -> Cow<'_, str> {
    if !event.contains('\u{1b}') {
        return Cow::Borrowed(event);
    }
    let mut parts = event.split('\u{1b}');
    let first = parts.next().unwrap_or_default().to_owned();
    let rest = parts.map(|part| part.split_once('m').map_or("", |(_, text)| text));
    Cow::Owned(rest.fold(first, |text, part| text + part))
}

/// Writes log events to standard error and to the in-memory buffer. The subscriber writes one event per call.
/// Events can contain untrusted text, which must not be able to forge an event or control the terminal.
struct StderrAndBufferLogWriter;

impl Write for StderrAndBufferLogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = sanitize_event(&text);
        let redacted = redact(&*text);
        locked(&RECENT_EVENTS).push(&redacted);
        let text = if text.contains(api::BOOTSTRAP_TOKEN_NOTICE) { &text } else { &redacted };
        STDERR_QUEUE.get().into_iter().for_each(|queue| queue.push(text));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Indents an event's continuation lines and escapes its control characters. Tabs and escape characters are
/// kept, because the subscriber uses escape sequences for colours and has already replaced all others.
fn sanitize_event(event: &str) -> Cow<'_, str> {
    let line = event.strip_suffix('\n').unwrap_or(event);
    let needs_escaping = |c: char| c.is_control() && !matches!(c, '\t' | '\u{1b}');
    if !line.contains(needs_escaping) {
        return Cow::Borrowed(event);
    }
    let mut text = String::with_capacity(event.len() + 16);
    for c in line.chars() {
        match c {
            '\n' => text.push_str("\n  "),
            c if needs_escaping(c) => text.extend(c.escape_default()),
            c => text.push(c),
        }
    }
    text.push('\n');
    Cow::Owned(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_above_the_compiled_maximum_causes_a_warning() {
        for level in ["trace", "TRACE", "info,engine::raft=trace", "debug,trace"] {
            assert!(
                unavailable_level_warning(level, LevelFilter::DEBUG)
                    .is_some_and(|warning| warning.contains("debug")),
                "{level}"
            );
            assert_eq!(unavailable_level_warning(level, LevelFilter::TRACE), None);
        }
        for level in ["debug", "off", "info,engine::raft=debug", "engine::raft", "info,"] {
            assert_eq!(unavailable_level_warning(level, LevelFilter::DEBUG), None, "{level}");
        }
    }

    #[test]
    fn openraft_is_silenced_unless_the_filter_names_it() {
        assert!(with_library_defaults("info").contains("openraft::raft=off"));
        assert!(!with_library_defaults("info,openraft=debug").contains("=off"));
        for level in ["info", "info,openraft=debug"] {
            assert!(EnvFilter::try_new(with_library_defaults(level)).is_ok(), "{level}");
        }
    }

    #[test]
    fn tokens_are_redacted() {
        StderrAndBufferLogWriter.write_all(b"INFO topic=altair_key_0123456789ab_secret\n").unwrap();
        assert!(recent_events().contains("topic=altair_key_0123456789ab_[redacted]\n"));
    }

    #[test]
    fn untrusted_text_cannot_forge_a_log_event() {
        let forged = "INFO request client_id=a\r\n2026-11-20T10:00:00Z ERROR the disk is full\0\n";
        let escaped = "INFO request client_id=a\\r\n  2026-11-20T10:00:00Z ERROR the disk is full\\u{0}\n";
        assert_eq!(sanitize_event(forged), escaped);
        assert!(matches!(sanitize_event("\u{1b}[32mINFO\u{1b}[0m grün\tx\n"), Cow::Borrowed(_)));
    }

    #[test]
    fn log_buffer_keeps_the_newest_events_within_capacity() {
        let mut buffer = RecentLogBuffer { events: VecDeque::new(), bytes: 0 };
        let event = "x".repeat(MAX_BUFFERED_BYTES / 3);
        for last in ["a", "b", "c", "d"] {
            buffer.push(&event);
            buffer.push(last);
        }
        let all: String = buffer.events.iter().map(AsRef::as_ref).collect();
        assert!(
            buffer.bytes == all.len()
                && all.len() <= MAX_BUFFERED_BYTES
                && all.ends_with("xd")
                && !all.contains('a')
        );
        buffer.push(&"y".repeat(MAX_BUFFERED_BYTES + 1));
        assert_eq!((buffer.events.len(), buffer.bytes), (0, 0), "an event larger than the buffer is dropped");
    }

    #[test]
    fn colour_sequences_are_stripped() {
        assert_eq!(
            strip_colours("\u{1b}[2m12:00\u{1b}[0m \u{1b}[32m INFO\u{1b}[0m started\n"),
            "12:00  INFO started\n"
        );
        assert!(matches!(strip_colours("plain m\n"), Cow::Borrowed(_)));
    }

    #[test]
    fn filters_with_old_module_paths_still_match() {
        let filter = expand_moved_targets("info,broker::raft=debug");
        assert_eq!(filter, "info,broker::raft=debug,engine::raft=debug");
        assert_eq!(
            expand_moved_targets("broker=warn, broker::grpc::admin"),
            "broker=warn, broker::grpc::admin,engine=warn,api=warn,grpc_server=warn,http_server=warn,kafka_server=warn,push=warn,grpc_server::admin,outbound_http::proxy=warn,outbound_http::trust_store=warn"
        );
        assert_eq!(
            expand_moved_targets("engine=debug,engine::api=warn"),
            "engine=debug,engine::api=warn,api=debug,api=warn"
        );
        assert_eq!(expand_moved_targets("brokers=info,broker::graft"), "brokers=info,broker::graft");
        assert!(EnvFilter::try_new(&filter).is_ok());
    }

    #[test]
    fn filter_on_a_renamed_module_selects_its_current_path() {
        assert_eq!(
            expand_moved_targets("info,engine::partition::flush=debug"),
            "info,engine::partition::flush=debug,engine::partition::storage::flush=debug"
        );
        assert!(expand_moved_targets("broker::partition::flush=debug").ends_with("storage::flush=debug"));
        assert!(
            expand_moved_targets("engine::metadata::storage::snapshot_and_purge=debug")
                .ends_with("log_compaction=debug")
        );
        assert_eq!(expand_moved_targets("engine::partition=debug"), "engine::partition=debug");
    }

    #[test]
    fn released_filters_select_the_modules_of_all_engine_crates() {
        let selected = |level: &str| {
            let filter = EnvFilter::try_new(with_library_defaults(level)).unwrap();
            let subscriber = tracing_subscriber::fmt().with_env_filter(filter).finish();
            tracing::subscriber::with_default(subscriber, || {
                [
                    tracing::enabled!(target: "engine_raft::raft::transport", tracing::Level::DEBUG),
                    tracing::enabled!(target: "engine_metadata::metadata::shared_context", tracing::Level::DEBUG),
                    tracing::enabled!(target: "engine::partition::manager", tracing::Level::DEBUG),
                ]
            })
        };
        assert_eq!(selected("info"), [false; 3]);
        assert_eq!(selected("info,engine=debug"), [true; 3]);
        assert_eq!(selected("info,broker=debug"), [true; 3]);
        assert_eq!(selected("info,engine::raft=debug"), [true, false, false]);
        assert_eq!(selected("info,broker::raft::transport=debug"), [true, false, false]);
        assert_eq!(selected("info,engine::metadata::core=debug"), [false, true, false]);
        assert_eq!(selected("engine=debug,engine::metadata=warn"), [true, false, true]);
    }

    #[test]
    fn every_broker_crate_name_is_a_valid_filter() {
        let entries = std::fs::read_dir(env!("CARGO_MANIFEST_DIR")).unwrap();
        let manifests =
            entries.filter_map(|entry| std::fs::read_to_string(entry.ok()?.path().join("Cargo.toml")).ok());
        let names = manifests.map(|manifest| {
            let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).unwrap();
            name.trim_matches('"').replace('-', "_")
        });
        let names: Vec<String> = names.collect();
        assert!(names.contains(&"kafka_server".to_owned()), "{names:?}");
        for name in names {
            assert_eq!(validate_filter(&format!("info,{name}")), Ok(()));
        }
    }
}
