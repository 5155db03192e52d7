//! The `telemetry` configuration section: logging and tracing.

use settings::setting_types::{SettingType, StringSetting, type_mismatch};
use settings::{AllowedRange, RawConfigValue, section};

section! {
    /// Logging and tracing.
    pub struct TelemetryConfig = "telemetry" {
        /// Log level: `error`, `warn`, `info`, `debug` or `off`. Can also be set per module, by the start of an event's
        /// target: `info,engine_raft::raft=debug`. Without the first level, other modules log nothing. `trace` logs no more
        /// than `debug`.
        pub log_level: String as StringSetting [AllowedRange::Any] = "info".to_owned();
        /// Log format: `text` (human-readable) or `json` (one object per line).
        pub log_format: LogFormat as LogFormatSettingType [AllowedRange::Any] = LogFormat::Text;
        /// URL of an OpenTelemetry collector that accepts OTLP over HTTP, such as `http://127.0.0.1:4318`.
        /// The broker exports its spans for the [traces](monitoring.md#tracing) that clients sample. If
        /// empty, `OTEL_EXPORTER_OTLP_ENDPOINT` is used; without an endpoint, no spans are exported.
        pub otlp_endpoint: String as StringSetting [AllowedRange::Any] = String::new();
    }
}

/// Format of the log output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Parses and formats a [`LogFormat`] setting: `text` or `json`.
pub(super) struct LogFormatSettingType;

impl SettingType for LogFormatSettingType {
    type Value = LogFormat;
    const NAME: &'static str = "text or json";

    fn read(raw: &RawConfigValue) -> Result<LogFormat, String> {
        match raw {
            RawConfigValue::Text(text) if text == "text" => Ok(LogFormat::Text),
            RawConfigValue::Text(text) if text == "json" => Ok(LogFormat::Json),
            other => Err(type_mismatch("text or json", other)),
        }
    }

    fn show(value: &LogFormat) -> String {
        match value {
            LogFormat::Text => "text".to_owned(),
            LogFormat::Json => "json".to_owned(),
        }
    }
}
