//! Setup for `altair dev --tls`: certificates, and the initial admin user that `altair dev` itself
//! authenticates as.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use client::{ClientConfig, Login};

use crate::supervise::BrokerSpec;

const NAME: &str = "ALTAIR_SECURITY__ADMIN__NAME";
const PASSWORD: &str = "ALTAIR_SECURITY__ADMIN__PASSWORD";
/// Number of random bytes in a generated password.
const PASSWORD_BYTES: usize = 12;

/// A function that creates certificates for the given hosts in a directory.
pub type MakeCertificates = fn(&Path, &[String]) -> Result<String>;

/// The admin credentials and certificate directory of a development cluster that uses TLS.
pub(super) struct Secured {
    certificates: PathBuf,
    user: String,
    password: String,
    /// The file that stores the password for the next start. `None` if the password comes from the
    /// environment.
    kept: Option<PathBuf>,
}

impl Secured {
    /// Creates the certificates and password if they are missing. Removes the admin credentials from
    /// `settings`, and adds the settings that enable TLS and authentication.
    ///
    /// # Errors
    /// Fails if a file cannot be created, or if `settings` conflicts with `--tls`.
    pub(super) fn prepare(
        dir: &Path,
        settings: &mut BTreeMap<String, String>,
        certify: MakeCertificates,
    ) -> Result<Self> {
        let found = Self::find(dir, settings, certify)?;
        for (key, value) in found.settings() {
            if let Some(other) = settings.insert(key.clone(), value.clone()).filter(|other| *other != value) {
                bail!(
                    "--tls sets {key} to {value}, but --set sets it to {other}: remove one of the two flags"
                );
            }
        }
        Ok(found)
    }

    fn find(dir: &Path, settings: &mut BTreeMap<String, String>, certify: MakeCertificates) -> Result<Self> {
        let certificates = dir.join("certs");
        if !certificates.join("broker.crt").exists() {
            certify(&certificates, &["localhost", "127.0.0.1", "::1"].map(str::to_owned))?;
        }
        // The credentials are passed to each broker through its environment, which overrides its
        // configuration file.
        let variable = |name| std::env::var(name).ok().filter(|text: &String| !text.is_empty());
        let user = settings.remove("security.admin.name").or_else(|| variable(NAME));
        let user = user.filter(|name| !name.is_empty()).unwrap_or_else(|| "admin".to_owned());
        let mut set = settings.remove("security.admin.password");
        if let Some(file) = settings.remove("security.admin.password_file") {
            let text = std::fs::read_to_string(&file).with_context(|| format!("reading {file}"))?;
            set = Some(text.trim_end_matches(['\r', '\n']).to_owned());
        }
        if set.is_none()
            && let Some(password) = variable(PASSWORD)
        {
            return Ok(Self { certificates, user, password, kept: None });
        }
        let file = dir.join("password");
        if set.is_some() || !file.exists() {
            let password = set.map_or_else(made_up, Ok)?;
            write_secret(&file, &password).with_context(|| format!("writing {}", file.display()))?;
        }
        let password =
            std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
        Ok(Self { certificates, user, password, kept: Some(file) })
    }

    /// Returns the settings for all brokers. `tls.mode` is `both` because the supervisor's readiness probes
    /// use plaintext.
    fn settings(&self) -> BTreeMap<String, String> {
        let file = |name: &str| self.certificates.join(name).display().to_string();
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
    pub(super) fn broker(&self) -> BrokerSpec {
        let environment = [(NAME, &self.user), (PASSWORD, &self.password)];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.clone())).into();
        BrokerSpec { environment, ..BrokerSpec::default() }
    }

    /// Adds the admin credentials to a client configuration.
    pub(super) fn client(&self, config: ClientConfig) -> ClientConfig {
        config.login(Login::password(&self.user, &self.password))
    }

    /// Returns an example `altair-cli` command that connects to the brokers.
    pub(super) fn greeting(&self, bootstrap: &str) -> String {
        let password = match &self.kept {
            Some(file) => format!("$(cat {})", file.display()),
            None => format!("${PASSWORD}"),
        };
        let authority = self.certificates.join("ca.crt");
        format!(
            "with authentication and TLS: ALTAIR_PASSWORD={password} altair-cli --addr {bootstrap} \
                 --ca {} --user {} topic list",
            authority.display(),
            self.user
        )
    }
}

fn made_up() -> Result<String> {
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

    fn prepare(given: &[(&str, &str)]) -> Result<(Secured, BTreeMap<String, String>)> {
        let dir = tempfile::tempdir()?;
        let mut settings =
            given.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let secured = Secured::prepare(dir.path(), &mut settings, |_, _| Ok(String::new()))?;
        Ok((secured, settings))
    }

    #[test]
    fn the_first_user_is_the_one_that_was_asked_for() {
        let (secured, settings) =
            prepare(&[("security.admin.name", "root"), ("security.admin.password", "secret")]).unwrap();
        let environment = secured.broker().environment;
        let told = [NAME, PASSWORD].map(|name| environment.get(name).map(String::as_str));
        assert_eq!(told, [Some("root"), Some("secret")]);
        assert!(
            !settings.contains_key("security.admin.password"),
            "broker configuration files must not contain the password"
        );
        assert!(secured.greeting("127.0.0.1:7400").contains("--user root"));
    }

    #[test]
    fn what_does_not_go_with_tls_is_refused() {
        assert!(prepare(&[("security.enabled", "true")]).is_ok());
        let refused = prepare(&[("tls.mode", "off")]).err().map(|error| error.to_string());
        assert!(refused.as_ref().is_some_and(|text| text.contains("tls.mode")), "{refused:?}");
    }
}
