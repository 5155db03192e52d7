//! What every command has at hand: the flags, the way to the cluster, the way to the user.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use client::{Client, ClientConfig, RetryConfig};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::advice::Named;
use crate::args::Global;
use crate::exit::{DENIED, Failure, TIMEOUT, UNAVAILABLE, exit_code};
use crate::interrupt::Interrupts;
use crate::output::{Format, Kind, Output, Row, View};
use crate::terminal;
use crate::watch::Watch;
use crate::wrong_port;

/// Attempts of a call beyond the first. With the SDK's backoff this outlives an election, and a cluster that is not
/// there is told within seconds.
const RETRIES: u32 = 12;

#[derive(Debug, Clone)]
pub(crate) struct Context {
    pub(crate) out: Output,
    global: Global,
    named: Named,
}

impl Context {
    pub(crate) fn new(global: Global, named: Named) -> Self {
        Self { out: Output::new(global.output, global.quiet), global, named }
    }

    /// For calls that a person waits for: few retries.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let retry = RetryConfig { retries: RETRIES, ..RetryConfig::default() };
        Ok(Client::start(ClientConfig { retry, ..self.config()? })?)
    }

    /// For streams of records: retries for as long as the stream's own deadlines allow.
    pub(crate) fn patient_client(&self) -> Result<Client, Failure> {
        Ok(Client::start(self.config()?)?)
    }

    /// Settings of a connection as the flags say.
    pub(crate) fn config(&self) -> Result<ClientConfig, Failure> {
        // The SDK gives a whole call three times this.
        let attempt = (self.global.timeout / 3).clamp(Duration::from_millis(1), Duration::from_secs(600));
        let config = ClientConfig {
            request_timeout_ms: millis(attempt),
            client_id: "altair-cli".to_owned(),
            ..ClientConfig::new(self.global.addresses())
        };
        self.global
            .secured(config)
            .map_err(|error| Failure::Api(ApiError::new(ErrorCode::InvalidRequest, error.to_string())))
    }

    /// The form that the user asked for, if any; `-q` asks for names.
    pub(crate) fn chosen_format(&self) -> Option<Format> {
        self.global.output.or(self.global.quiet.then_some(Format::Name))
    }

    pub(crate) fn is_verbose(&self) -> bool {
        self.global.verbose
    }

    /// The addresses that are asked.
    pub(crate) fn addresses(&self) -> String {
        self.global.addresses().join(", ")
    }

    /// The error of a command that found no broker, with what answers in place of one.
    pub(crate) async fn explained(&self, error: ApiError) -> ApiError {
        // An encrypted port tells a stranger nothing.
        let is_encrypted = self.global.tls || self.global.ca.is_some();
        if is_encrypted { error } else { wrong_port::explained(error, &self.global.addresses()).await }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.global.timeout
    }

    pub(crate) fn timeout_ms(&self) -> u32 {
        millis(self.global.timeout)
    }

    /// With `-v`: the call that is made.
    pub(crate) fn call<T: Debug>(&self, method: &str, request: T) -> T {
        if self.global.verbose {
            // Some of these have a password in them.
            let shown =
                if method.starts_with("Security/") { "…".to_owned() } else { format!("{request:?}") };
            terminal::note(&format!("call altair.v1.{method} {shown}"));
        }
        request
    }

    /// Does the same for several names: one that fails holds up no others, unless the cluster itself does not answer. Returns what
    /// was done, and how the command ends.
    pub(crate) async fn each<T>(
        &self,
        names: &[String],
        does: impl AsyncFn(&str) -> Result<T, Failure>,
    ) -> (Vec<T>, Result<(), Failure>) {
        let (mut done, mut end) = (Vec::new(), Ok(()));
        for (at, name) in names.iter().enumerate() {
            let failure = match does(name).await {
                Ok(one) => {
                    done.push(one);
                    continue;
                }
                Err(failure) => failure,
            };
            if let Err(Failure::Api(earlier)) = std::mem::replace(&mut end, Err(failure)) {
                terminal::print_error(&earlier, self.named.command_for(&earlier));
            }
            if !matches!(&end, Err(Failure::Api(error)) if is_about_one(error)) {
                if let Some(rest @ [_, ..]) = names.get(at + 1..) {
                    terminal::note(&format!("not attempted: {}", rest.join(", ")));
                }
                break;
            }
        }
        (done, end)
    }

    /// The same for what is shown as a list of rows.
    pub(crate) async fn show_each(
        &self,
        kind: &'static Kind,
        names: &[String],
        does: impl AsyncFn(&str) -> Result<Row, Failure>,
    ) -> Result<(), Failure> {
        let (rows, end) = self.each(names, does).await;
        if !rows.is_empty() {
            self.out.show(View::list(kind, rows))?;
        }
        end
    }

    /// Runs a look once, or with `--watch` again and again until Ctrl-C.
    pub(crate) async fn watch<F, Fut>(&self, watch: &Watch, look: F) -> Result<(), Failure>
    where
        F: Fn() -> Fut,
        Fut: Future<Output = Result<(), Failure>>,
    {
        let Some(every) = watch.watch else { return look().await };
        let mut interrupts = Interrupts::listen_for_ctrl_c()?;
        loop {
            if self.out.is_for_people() {
                terminal::clear_screen();
            }
            let looked = tokio::select! {
                looked = look() => looked,
                () = interrupts.next() => return Ok(()),
            };
            match looked {
                // What cannot answer now may answer the next time; that is what one watches for.
                Err(Failure::Api(error)) if error.retriable() => {
                    terminal::print_error(&error, self.named.command_for(&error));
                }
                Err(failure) => return Err(failure),
                Ok(()) => {}
            }
            tokio::select! {
                () = interrupts.next() => return Ok(()),
                () = terminal::abandoned() => return Err(Failure::BrokenPipe),
                () = tokio::time::sleep(every.max(Duration::from_millis(100))) => {}
            }
        }
    }
}

/// True if the same request for another name may succeed.
fn is_about_one(error: &ApiError) -> bool {
    !matches!(exit_code(error.code), UNAVAILABLE | TIMEOUT | DENIED)
}

/// A duration as a request carries it.
pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
