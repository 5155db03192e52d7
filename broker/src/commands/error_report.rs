//! Prints the error that ends a command, with the same error code that clients, logs and docs/errors.md use.

use std::io::IsTerminal as _;

use broker::config::ConfigError;
use broker::node::BrokerStartError;
use wire::error_code::ErrorCode;

/// Prints an error and its causes to standard error. On a terminal, the text is sanitized so that untrusted
/// content, such as a server's response, cannot control the terminal.
pub(super) fn print_error(error: &anyhow::Error) {
    let text = match error_code(error) {
        Some(code) => format!("error[{code}]: {error:#}"),
        // The text of this error starts with its code.
        None if error.chain().count() == 1 && error.is::<wire::api_error::ApiError>() => error.to_string(),
        None => format!("error: {error:#}"),
    };
    let text = if std::io::stderr().is_terminal() {
        cli::terminal_escaping::escape_text(&text)
    } else {
        text.as_str().into()
    };
    broker::logging::write_last_line(&text);
}

/// Returns the code of an error, or `None` for a local failure that has no entry in the error table.
fn error_code(error: &anyhow::Error) -> Option<ErrorCode> {
    if error.is::<ConfigError>() {
        return Some(ErrorCode::InvalidConfig);
    }
    error.downcast_ref::<BrokerStartError>()?.code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_code_survives_added_context() {
        let locked =
            || anyhow::Error::from(BrokerStartError::new(Some(ErrorCode::DirectoryLocked), "locked"));
        assert_eq!(error_code(&locked()), Some(ErrorCode::DirectoryLocked));
        assert_eq!(error_code(&locked().context("starting")), Some(ErrorCode::DirectoryLocked));
        assert_eq!(error_code(&anyhow::anyhow!("no port")), None);
    }
}
