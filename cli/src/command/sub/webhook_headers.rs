//! Reads webhook request headers from the command line, files and the environment. Header values may be
//! secrets, so errors never include them.

use std::collections::BTreeMap;

use wire::error_code::ErrorCode;

use super::args::WebhookHttpSettingsArgs;
use crate::exit_codes::CommandFailure;

/// Collects the headers from `--header` and `--header-env`.
pub(super) fn read(
    args: &WebhookHttpSettingsArgs,
    env_var: impl Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, String>, CommandFailure> {
    let mut headers = BTreeMap::new();
    for argument in &args.headers {
        let Some(path) = argument.strip_prefix('@') else {
            insert_header(&mut headers, argument, "--header")?;
            continue;
        };
        let text = std::fs::read_to_string(path).map_err(|error| {
            CommandFailure::new(ErrorCode::LocalIo, format!("cannot read {path}: {error}"))
        })?;
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            insert_header(&mut headers, line, &format!("{path}:{number}"))?;
        }
    }
    for (name, env_name) in &args.header_env {
        let value = env_var(env_name).ok_or_else(|| {
            CommandFailure::usage(
                format!("the environment variable {env_name} is not set"),
                "set and export it",
            )
        })?;
        insert_header(&mut headers, &format!("{name}: {value}"), env_name)?;
    }
    Ok(headers)
}

fn insert_header(
    headers: &mut BTreeMap<String, String>,
    line: &str,
    source: &str,
) -> Result<(), CommandFailure> {
    let header = line.split_once(':').map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim()));
    let Some((name, value)) = header.filter(|(name, _)| is_token(name)) else {
        return Err(CommandFailure::usage(
            format!("invalid header in {source}"),
            "use the format 'NAME: VALUE', for example 'x-shop: berlin'",
        ));
    };
    if headers.insert(name.clone(), value.to_owned()).is_some() {
        return Err(CommandFailure::usage(format!("duplicate header {name}"), "omit one of them"));
    }
    Ok(())
}

/// Returns true if `name` is a valid header name (a token in RFC 9110, section 5.6.2).
fn is_token(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn requests(headers: &[&str], env: &[(&str, &str)]) -> WebhookHttpSettingsArgs {
        WebhookHttpSettingsArgs {
            headers: headers.iter().map(|header| (*header).to_owned()).collect(),
            header_env: env
                .iter()
                .map(|(name, env_name)| ((*name).to_owned(), (*env_name).to_owned()))
                .collect(),
            ..WebhookHttpSettingsArgs::default()
        }
    }

    fn env_var(name: &str) -> Option<String> {
        (name == "TOKEN").then(|| "Bearer planted\n".to_owned())
    }

    #[test]
    fn headers_come_from_flags_files_and_the_environment() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        write!(file, "x-a: 1:2\r\n\nX-B:3").unwrap();
        let path = format!("@{}", file.path().display());
        let read =
            read(&requests(&["x-shop: berlin", &path], &[("authorization", "TOKEN")]), env_var).unwrap();
        let read: Vec<(&str, &str)> =
            read.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(
            read,
            [("authorization", "Bearer planted"), ("x-a", "1:2"), ("x-b", "3"), ("x-shop", "berlin")]
        );
    }

    #[test]
    fn errors_never_contain_header_values() {
        for invalid in [
            requests(&["planted"], &[]),
            requests(&["a b: planted"], &[]),
            requests(&["a: planted", "A: planted"], &[]),
            requests(&["@/nowhere/at/all"], &[]),
            requests(&[], &[("a", "NOT_SET")]),
            requests(&["authorization: x"], &[("authorization", "TOKEN")]),
        ] {
            let Err(CommandFailure::Api(error)) = read(&invalid, env_var) else {
                panic!("expected {invalid:?} to be rejected")
            };
            assert!(!error.to_string().contains("planted"), "{error}");
        }
    }
}
