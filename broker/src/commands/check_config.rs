//! `altair check-config`: validates the configuration and prints each effective value with its source.

use std::io::Write as _;
use std::process::ExitCode;

use broker::config::{self, LoadedConfig};
use clap::Args;

use super::config_args::{CommandOutputFormat, ConfigArgs};

/// Flags of `check-config`.
#[derive(Debug, Args)]
pub(crate) struct CheckConfigArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = CommandOutputFormat::Table)]
    output: CommandOutputFormat,
    /// Print only the reference of all configuration keys, as Markdown.
    #[arg(long)]
    reference: bool,
}

/// Prints the configuration.
///
/// # Errors
/// Fails if the configuration is invalid.
pub(crate) fn run(args: &CheckConfigArgs) -> anyhow::Result<ExitCode> {
    let text = if args.reference {
        config::render_reference()
    } else {
        let mut loaded = args.config.load()?;
        resolve_listen_addresses(&mut loaded);
        for warning in &loaded.warnings {
            // Ignore the error: there is nowhere to report it if standard error is closed.
            let _ = writeln!(std::io::stderr(), "warning: {warning}");
        }
        match args.output {
            CommandOutputFormat::Table => format_table(&loaded),
            CommandOutputFormat::Json => format_json(&loaded),
        }
    };
    let is_written = std::io::stdout().write_all(text.as_bytes()).is_ok();
    Ok(if is_written { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Shows the address that each listener uses. A default that is derived from another setting would otherwise read as `none`.
fn resolve_listen_addresses(loaded: &mut LoadedConfig) {
    for listener in loaded.config.listeners() {
        if let Some(setting) = loaded.settings.iter_mut().find(|setting| setting.path == listener.addr_key) {
            setting.value = listener.address.to_string();
        }
    }
}

fn format_table(loaded: &LoadedConfig) -> String {
    let width = |cell_width: &dyn Fn(&config::SettingWithOrigin) -> usize| {
        loaded.settings.iter().map(cell_width).max().unwrap_or(0)
    };
    let (key_width, value_width) = (width(&|s| s.path.len()), width(&|s| s.value.chars().count()).min(60));
    let mut text = format!("{:key_width$}  {:value_width$}  ORIGIN\n", "KEY", "VALUE");
    for config::SettingWithOrigin { path, value, origin } in &loaded.settings {
        // A newline in a value would break the table.
        let value = cli::terminal_escaping::escape_line(value);
        text.push_str(&format!("{path:key_width$}  {value:value_width$}  {origin}\n"));
    }
    text
}

fn format_json(loaded: &LoadedConfig) -> String {
    let settings: serde_json::Map<_, _> = loaded
        .settings
        .iter()
        .map(|setting| {
            let details = serde_json::json!({
                "value": setting.value,
                "origin": setting.origin.layer(),
                "source": setting.origin.to_string(),
            });
            (setting.path.to_owned(), details)
        })
        .collect();
    let file = loaded.file.as_ref().map(|path| path.display().to_string());
    format!("{:#}\n", serde_json::json!({ "file": file, "settings": settings }))
}
