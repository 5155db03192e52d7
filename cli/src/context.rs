//! The context shared by all commands: global flags, client construction and output.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use client::{Client, ClientConfig, RetryConfig};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::error_hints::ErrorHintContext;
use crate::existence_flags::ExistenceFlag;
use crate::exit_codes::{CommandFailure, DENIED, TIMEOUT, UNAVAILABLE, exit_code};
use crate::global_args::GlobalArgs;
use crate::output::{CommandOutput, OutputFormat, OutputPrinter, OutputSchema, Row, kind};
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;
use crate::watch_flag::WatchArgs;
use crate::wrong_port_diagnosis;

/// Maximum retries of a request. With the SDK's backoff, this outlasts a leader election but still reports an
/// unreachable cluster within seconds.
const MAX_RETRIES: u32 = 12;

kind! {
    SKIPPED = "skipped" [reason "REASON"] skipped_row(error: &ApiError)
    reason: "string", "why nothing was changed" = error.message;
    skipped: "boolean", "always true" = true;
}

#[derive(Debug, Clone)]
pub(crate) struct CommandContext {
    pub(crate) out: OutputPrinter,
    pub(crate) existence_flag: ExistenceFlag,
    global: GlobalArgs,
    hint_context: ErrorHintContext,
}

impl CommandContext {
    pub(crate) fn new(
        global: GlobalArgs,
        existence_flag: ExistenceFlag,
        hint_context: ErrorHintContext,
    ) -> Self {
        Self { out: OutputPrinter::new(global.output, global.quiet), existence_flag, global, hint_context }
    }

    /// Creates a client for interactive requests, with a limited number of retries.
    pub(crate) fn client(&self) -> Result<Client, CommandFailure> {
        let retry = RetryConfig { retries: MAX_RETRIES, ..RetryConfig::default() };
        // The lists of groups and of transactional IDs are not paginated.
        Ok(Client::start(ClientConfig { retry, message_bytes_max: 1 << 30, ..self.config()? })?)
    }

    /// Creates a client for streaming records, which retries until the stream's own deadlines expire.
    pub(crate) fn streaming_client(&self) -> Result<Client, CommandFailure> {
        Ok(Client::start(self.config()?)?)
    }

    /// Builds the client configuration from the global flags.
    pub(crate) fn config(&self) -> Result<ClientConfig, CommandFailure> {
        // The SDK allows three times the attempt timeout for a whole call.
        let attempt_timeout =
            (self.global.timeout / 3).clamp(Duration::from_millis(1), Duration::from_secs(600));
        let config = ClientConfig {
            request_timeout_ms: millis(attempt_timeout),
            client_id: wire::headers::CLI_CLIENT_ID.to_owned(),
            ..ClientConfig::new(self.global.addresses())
        };
        self.global
            .apply_security(config)
            .map_err(|error| CommandFailure::Api(ApiError::new(ErrorCode::InvalidRequest, error.to_string())))
    }

    /// The output format that the user selected, if any. `-q` selects names.
    pub(crate) fn chosen_format(&self) -> Option<OutputFormat> {
        self.global.output.or(self.global.quiet.then_some(OutputFormat::Name))
    }

    pub(crate) fn is_verbose(&self) -> bool {
        self.global.verbose
    }

    /// The bootstrap addresses, formatted for messages.
    pub(crate) fn addresses(&self) -> String {
        self.global.addresses().join(", ")
    }

    /// Improves a connection error by probing what is listening at the bootstrap addresses.
    pub(crate) async fn diagnose_connection_error(&self, error: ApiError) -> ApiError {
        // A plaintext probe cannot identify a TLS port.
        let is_encrypted = self.global.tls || self.global.ca.is_some();
        if is_encrypted {
            error
        } else {
            wrong_port_diagnosis::diagnose(error, &self.global.addresses()).await
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.global.timeout
    }

    pub(crate) fn timeout_ms(&self) -> u32 {
        millis(self.global.timeout)
    }

    /// Prints the request if `-v` is set, and returns it unchanged.
    pub(crate) fn log_request<T: Debug>(&self, method: &str, request: T) -> T {
        if self.global.verbose {
            // Security requests can contain passwords.
            let formatted =
                if method.starts_with("Security/") { "…".to_owned() } else { format!("{request:?}") };
            stderr_messages::note(&format!("call altair.v1.{method} {formatted}"));
        }
        request
    }

    /// Runs `action` for each name. A failure for one name does not stop the others, unless it would affect
    /// them too (unavailable, timeout or denied). Returns the successful results and the command's outcome.
    pub(crate) async fn for_each_name<T>(
        &self,
        names: &[String],
        action: impl AsyncFn(&str) -> Result<T, CommandFailure>,
    ) -> (Vec<T>, Result<(), CommandFailure>) {
        let (mut results, mut outcome) = (Vec::new(), Ok(()));
        for (index, name) in names.iter().enumerate() {
            let failure = match action(name).await {
                Ok(result) => {
                    results.push(result);
                    continue;
                }
                Err(CommandFailure::Api(error)) if self.skips(&error) => continue,
                Err(failure) => failure,
            };
            if let Err(CommandFailure::Api(earlier)) = std::mem::replace(&mut outcome, Err(failure)) {
                stderr_messages::print_error(&earlier, self.hint_context.command_for(&earlier));
            }
            if !matches!(&outcome, Err(CommandFailure::Api(error)) if is_name_specific(error)) {
                if let Some(rest @ [_, ..]) = names.get(index + 1..) {
                    stderr_messages::note(&format!("not attempted: {}", rest.join(", ")));
                }
                break;
            }
        }
        (results, outcome)
    }

    /// Like [`Self::for_each_name`], and prints the resulting rows as a list.
    pub(crate) async fn show_each(
        &self,
        kind: &'static OutputSchema,
        names: &[String],
        action: impl AsyncFn(&str) -> Result<Row, CommandFailure>,
    ) -> Result<(), CommandFailure> {
        let (rows, outcome) = self.for_each_name(names, action).await;
        if rows.is_empty() {
            return outcome.and_then(|()| self.show_empty(kind));
        }
        self.out.show(CommandOutput::list(kind, rows))?;
        outcome
    }

    /// Returns true, and prints a note, if `--if-exists` or `--if-not-exists` ignores the error.
    pub(crate) fn skips(&self, error: &ApiError) -> bool {
        let is_ignored = self.existence_flag.ignores(error);
        if is_ignored && !self.global.quiet {
            stderr_messages::note(&format!("skipped: {}", error.message));
        }
        is_ignored
    }

    /// Prints the result of a command whose only resource was skipped. Returns any other failure.
    pub(crate) fn show_skipped(&self, failure: CommandFailure) -> Result<(), CommandFailure> {
        match failure {
            CommandFailure::Api(error) if self.skips(&error) => {
                self.show_if_structured(CommandOutput::single(&SKIPPED, skipped_row(&error)))
            }
            failure => Err(failure),
        }
    }

    /// Prints the result of a command whose resources were all skipped.
    pub(crate) fn show_empty(&self, kind: &'static OutputSchema) -> Result<(), CommandFailure> {
        self.show_if_structured(CommandOutput::list(kind, Vec::new()))
    }

    fn show_if_structured(&self, view: CommandOutput) -> Result<(), CommandFailure> {
        match self.chosen_format() {
            Some(OutputFormat::Json | OutputFormat::Yaml | OutputFormat::Ndjson) => self.out.show(view),
            _ => Ok(()),
        }
    }

    /// Runs `refresh` once or, with `--watch`, repeatedly until Ctrl-C.
    pub(crate) async fn watch<F, Fut>(&self, watch: &WatchArgs, refresh: F) -> Result<(), CommandFailure>
    where
        F: Fn() -> Fut,
        Fut: Future<Output = Result<(), CommandFailure>>,
    {
        let Some(interval) = watch.watch else { return refresh().await };
        let mut interrupts = TerminationSignals::listen_for_ctrl_c()?;
        loop {
            if self.out.is_human_readable() {
                stderr_messages::clear_screen();
            }
            let result = tokio::select! {
                result = refresh() => result,
                () = interrupts.next() => return Ok(()),
            };
            match result {
                // Keep watching after a retriable error, because the next refresh may succeed.
                Err(CommandFailure::Api(error)) if error.retriable() => {
                    stderr_messages::print_error(&error, self.hint_context.command_for(&error));
                }
                Err(failure) => return Err(failure),
                Ok(()) => {}
            }
            tokio::select! {
                () = interrupts.next() => return Ok(()),
                () = stderr_messages::stdout_closed() => return Err(CommandFailure::BrokenPipe),
                () = tokio::time::sleep(interval.max(Duration::from_millis(100))) => {}
            }
        }
    }
}

/// Returns true if the error is specific to one name, so the same request may succeed for another.
fn is_name_specific(error: &ApiError) -> bool {
    !matches!(exit_code(error.code), UNAVAILABLE | TIMEOUT | DENIED)
}

/// Converts a duration to the milliseconds of a request field, saturating at `u32::MAX`.
pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
