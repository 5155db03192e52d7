//! What can be set on logs and traces.

use settings::kind::{Kind, Text, wrong};
use settings::{Range, Raw, section};

section! {
    /// Logs and traces.
    pub struct TelemetryConfig = "telemetry" {
        /// `error`, `warn`, `info` or `debug`, also by module: `info,engine::raft=debug`. `trace` shows no more than `debug`.
        pub log_level: String as Text [Range::Any] = "info".to_owned();
        /// `text` for people, `json` for machines.
        pub log_format: LogFormat as LogFormatKind [Range::Any] = LogFormat::Text;
        /// Address of a collector of OpenTelemetry that takes OTLP over HTTP, such as `http://127.0.0.1:4318`. It gets spans of the [traces](monitoring.md#tracing) that clients sample. Empty: what `OTEL_EXPORTER_OTLP_ENDPOINT` in the environment names, or no one.
        pub otlp_endpoint: String as Text [Range::Any] = String::new();
    }
}

/// Shape of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// `text` or `json`.
pub(super) struct LogFormatKind;

impl Kind for LogFormatKind {
    type Value = LogFormat;
    const NAME: &'static str = "text or json";

    fn read(raw: &Raw) -> Result<LogFormat, String> {
        match raw {
            Raw::Text(text) if text == "text" => Ok(LogFormat::Text),
            Raw::Text(text) if text == "json" => Ok(LogFormat::Json),
            other => Err(wrong("text or json", other)),
        }
    }

    fn show(value: &LogFormat) -> String {
        match value {
            LogFormat::Text => "text".to_owned(),
            LogFormat::Json => "json".to_owned(),
        }
    }
}
