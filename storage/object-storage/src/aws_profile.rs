//! Reads a profile from the shared `credentials` and `config` files of the AWS tools.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use crate::bucket_settings::EnvLookup;
use crate::sigv4::Credentials;

/// Ignoring one of these settings would select the wrong identity or server.
const UNSUPPORTED_SETTINGS: [&str; 5] =
    ["role_arn", "credential_process", "sso_session", "sso_start_url", "services"];

/// The name of a profile and the files that define it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AwsProfile {
    name: String,
    config_file: Option<String>,
    credentials_file: Option<String>,
}

impl AwsProfile {
    /// Returns `None` unless the environment names a profile or a credentials file.
    pub(crate) fn from_env(env_var: EnvLookup<'_>) -> Option<Self> {
        env_var(&["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE"])?;
        let file = |variable, name| {
            env_var(&[variable]).or_else(|| Some(format!("{}/.aws/{name}", env_var(&["HOME"])?)))
        };
        Some(Self {
            name: env_var(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned()),
            config_file: file("AWS_CONFIG_FILE", "config"),
            credentials_file: file("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        })
    }

    /// Returns the settings under the names of the equivalent environment variables, such as `AWS_REGION`. A file
    /// that cannot be read has none, and [`Self::read_credentials`] reports it.
    pub(crate) fn read_variables(&self) -> BTreeMap<String, String> {
        let sections =
            [&self.config_file, &self.credentials_file].map(|file| self.read_section(file.as_deref()));
        let settings = sections.into_iter().flat_map(Result::unwrap_or_default);
        settings.map(|(name, value)| (format!("AWS_{}", name.to_ascii_uppercase()), value)).collect()
    }

    pub(crate) fn read_credentials(&self) -> Result<Credentials, String> {
        let Self { name, config_file, credentials_file } = self;
        let sections =
            [self.read_section(credentials_file.as_deref())?, self.read_section(config_file.as_deref())?];
        let is_set = |setting: &&str| sections.iter().any(|section| section.contains_key(*setting));
        if let Some(setting) = UNSUPPORTED_SETTINGS.into_iter().find(is_set) {
            return Err(format!("AWS profile {name:?} uses {setting}, which is not supported"));
        }
        let credentials = sections.into_iter().find_map(|mut section| {
            let (key, secret) =
                section.remove("aws_access_key_id").zip(section.remove("aws_secret_access_key"))?;
            Some(Credentials { key, secret, token: section.remove("aws_session_token") })
        });
        credentials.ok_or_else(|| {
            let file = credentials_file.as_deref().unwrap_or("$HOME/.aws/credentials");
            let state = if std::path::Path::new(file).exists() { "" } else { ", which does not exist" };
            format!(
                "found no aws_access_key_id and aws_secret_access_key for profile {name:?} in {file}{state}"
            )
        })
    }

    fn read_section(&self, file: Option<&str>) -> Result<BTreeMap<String, String>, String> {
        let Some(file) = file else { return Ok(BTreeMap::new()) };
        match std::fs::read_to_string(file) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(format!("{file}: {error}")),
            text => Ok(parse_section(&text.unwrap_or_default(), &self.name)),
        }
    }
}

/// Returns the settings below `[profile NAME]` or `[NAME]`, including those that are nested in `s3`.
fn parse_section(text: &str, profile: &str) -> BTreeMap<String, String> {
    let (mut settings, mut is_selected) = (BTreeMap::new(), false);
    // The indentation of the line that opened the settings of another service.
    let mut other_service = None;
    for line in text.trim_start_matches('\u{feff}').lines() {
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
        if let Some((header, _)) = line.strip_prefix('[').and_then(|line| line.split_once(']')) {
            is_selected = header.strip_prefix("profile ").unwrap_or(header).trim() == profile;
            other_service = None;
        } else if is_selected
            && !line.starts_with(['#', ';'])
            && other_service.is_none_or(|parent| indent <= parent)
            && let Some((name, value)) = line.split_once('=')
        {
            let name = name.trim().to_ascii_lowercase();
            let value = [" #", " ;"]
                .iter()
                .fold(value, |value, comment| value.split(comment).next().unwrap_or(value));
            let value = value.trim();
            other_service = (value.is_empty() && name != "s3").then_some(indent);
            settings.extend((!value.is_empty()).then(|| (name, value.to_owned())));
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_excludes_comments_other_profiles_and_other_services() {
        let text = "\u{feff}[profile shop] # note\r\nA = x#y== ; note\r\n# b = 1\ns3 =\n  c = 2\nsqs =\n  c = 3\n\
            d=4\ne =\n[shop2]\na = 5\n[sso-session shop]\na = 6\n[shop]\n  f = 7";
        let expected = [("a", "x#y=="), ("c", "2"), ("d", "4"), ("f", "7")];
        assert_eq!(
            parse_section(text, "shop"),
            expected.map(|(name, value)| (name.into(), value.into())).into()
        );
    }
}
