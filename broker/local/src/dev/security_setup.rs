//! Setup for `altair dev --tls`: certificates, and the initial admin user that `altair dev` itself
//! authenticates as.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use client::{ClientConfig, Login};

use crate::supervise::LocalBrokerOverrides;

const ADMIN_NAME_ENV: &str = "ALTAIR_SECURITY__ADMIN__NAME";
const ADMIN_PASSWORD_ENV: &str = "ALTAIR_SECURITY__ADMIN__PASSWORD";
/// Number of random bytes in a generated password.
const PASSWORD_BYTES: usize = 12;

/// A function that creates certificates for the given hosts in a directory.
pub type CreateCertificatesFn = fn(&Path, &[String]) -> Result<String>;

/// The admin credentials and certificate directory of a development cluster that uses TLS.
pub(super) struct DevCertsAndCredentials {
    cert_dir: PathBuf,
    user: String,
    password: String,
    /// The file that stores the password for the next start. `None` if the password comes from the
    /// environment.
    password_file: Option<PathBuf>,
}

impl DevCertsAndCredentials {
    /// Creates the certificates and password if they are missing. Removes the admin credentials from
    /// `settings`, and adds the settings that enable TLS and authentication.
    ///
    /// # Errors
    /// Fails if a file cannot be created, or if `settings` conflicts with `--tls`.
    pub(super) fn prepare(
        dir: &Path,
        settings: &mut BTreeMap<String, String>,
        create_certs: CreateCertificatesFn,
    ) -> Result<Self> {
        let security = Self::load_or_create(dir, settings, create_certs)?;
        for (key, value) in security.settings() {
            if let Some(existing) =
                settings.insert(key.clone(), value.clone()).filter(|existing| *existing != value)
            {
                bail!(
                    "--tls sets {key} to {value}, but --set sets it to {existing}: remove one of the two \
                     flags"
                );
            }
        }
        Ok(security)
    }

    fn load_or_create(
        dir: &Path,
        settings: &mut BTreeMap<String, String>,
        create_certs: CreateCertificatesFn,
    ) -> Result<Self> {
        let cert_dir = dir.join("certs");
        if !cert_dir.join("broker.crt").exists() {
            create_certs(&cert_dir, &["localhost", "127.0.0.1", "::1"].map(str::to_owned))?;
        }
        // The credentials are passed to each broker through its environment, which overrides its
        // configuration file.
        let env_var = |name| std::env::var(name).ok().filter(|text: &String| !text.is_empty());
        let user = settings.remove("security.admin.name").or_else(|| env_var(ADMIN_NAME_ENV));
        let user = user.filter(|name| !name.is_empty()).unwrap_or_else(|| "admin".to_owned());
        let mut configured_password = settings.remove("security.admin.password");
        if let Some(file) = settings.remove("security.admin.password_file") {
            let text = std::fs::read_to_string(&file).with_context(|| format!("reading {file}"))?;
            configured_password = Some(text.trim_end_matches(['\r', '\n']).to_owned());
        }
        if configured_password.is_none()
            && let Some(password) = env_var(ADMIN_PASSWORD_ENV)
        {
            return Ok(Self { cert_dir, user, password, password_file: None });
        }
        let file = dir.join("password");
        if configured_password.is_some() || !file.exists() {
            let password = configured_password.map_or_else(generate_password, Ok)?;
            write_secret(&file, &password).with_context(|| format!("writing {}", file.display()))?;
        }
        let password =
            std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
        Ok(Self { cert_dir, user, password, password_file: Some(file) })
    }

    /// Returns the settings for all brokers. `tls.mode` is `both` because the supervisor's readiness probes
    /// use plaintext.
    fn settings(&self) -> BTreeMap<String, String> {
        let file = |name: &str| self.cert_dir.join(name).display().to_string();
        [
            ("tls.mode", "both".to_owned()),
            ("tls.cert", file("broker.crt")),
            ("tls.key", file("broker.key")),
            ("tls.ca", file("ca.crt")),
            ("security.enabled", "true".to_owned()),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into()
    }

    /// Returns a broker spec that passes the admin credentials in environment variables, which other users of
    /// this machine cannot read.
    pub(super) fn broker_spec(&self) -> LocalBrokerOverrides {
        let environment = [(ADMIN_NAME_ENV, &self.user), (ADMIN_PASSWORD_ENV, &self.password)];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.clone())).into();
        LocalBrokerOverrides { environment, ..LocalBrokerOverrides::default() }
    }

    /// Adds the admin credentials to a client configuration.
    pub(super) fn client_config(&self, config: ClientConfig) -> ClientConfig {
        config.login(Login::password(&self.user, &self.password))
    }

    /// Returns an example `altair-cli` command that connects to the brokers.
    pub(super) fn example_command(&self, bootstrap: &str) -> String {
        let password = match &self.password_file {
            Some(file) => format!("$(cat {})", file.display()),
            None => format!("${ADMIN_PASSWORD_ENV}"),
        };
        let ca_file = self.cert_dir.join("ca.crt");
        format!(
            "with authentication and TLS: ALTAIR_PASSWORD={password} altair-cli --addr {bootstrap} \
                 --ca {} --user {} topic list",
            ca_file.display(),
            self.user
        )
    }
}

fn generate_password() -> Result<String> {
    let mut bytes = [0; PASSWORD_BYTES];
    #[expect(clippy::disallowed_types, reason = "/dev/urandom is read as a file")]
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Writes a file that only its owner can read. The permissions are set before any data is written.
///
/// # Errors
/// Returns the I/O error if the file cannot be written.
#[expect(clippy::disallowed_types, reason = "this is an operator's file, not broker data")]
pub fn write_secret(path: &Path, text: &str) -> std::io::Result<()> {
    use std::io::Write as _;
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // `mode` applies only to new files, and an existing file may be readable by others.
    file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepare(overrides: &[(&str, &str)]) -> Result<(DevCertsAndCredentials, BTreeMap<String, String>)> {
        let dir = tempfile::tempdir()?;
        let mut settings =
            overrides.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let security = DevCertsAndCredentials::prepare(dir.path(), &mut settings, |_, _| Ok(String::new()))?;
        Ok((security, settings))
    }

    #[test]
    fn configured_admin_is_passed_through_the_environment() {
        let (security, settings) =
            prepare(&[("security.admin.name", "root"), ("security.admin.password", "secret")]).unwrap();
        let environment = security.broker_spec().environment;
        let credentials =
            [ADMIN_NAME_ENV, ADMIN_PASSWORD_ENV].map(|name| environment.get(name).map(String::as_str));
        assert_eq!(credentials, [Some("root"), Some("secret")]);
        assert!(
            !settings.contains_key("security.admin.password"),
            "broker configuration files must not contain the password"
        );
        assert!(security.example_command("127.0.0.1:7400").contains("--user root"));
    }

    #[test]
    fn settings_that_conflict_with_tls_are_rejected() {
        assert!(prepare(&[("security.enabled", "true")]).is_ok());
        let message = prepare(&[("tls.mode", "off")]).err().map(|error| error.to_string());
        assert!(message.as_ref().is_some_and(|text| text.contains("tls.mode")), "{message:?}");
    }
}
