//! `altair certs`: creates a certificate authority (CA) for a cluster, and issues broker and user
//! certificates from it.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use local_cluster::dev::write_secret;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::OffsetDateTime;

/// P-256 is as strong as the key exchange. P-384, the library's default, would make every TLS handshake more
/// expensive.
const KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
/// Common name of the CA certificate.
const CA_COMMON_NAME: &str = "Altair cluster";
/// Validity periods of the CA and of the certificates that it issues.
const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 86_400);
const CERT_VALIDITY: Duration = Duration::from_secs(825 * 86_400);
/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW_MARGIN: Duration = Duration::from_secs(3_600);

#[derive(Debug, Subcommand)]
pub(super) enum CertsCommand {
    /// Create a broker certificate, and the certificate authority (CA) that signs it if the directory has
    /// no ca.key
    #[command(
        after_help = "Example: altair certs create --out certs --host altair-1,altair-2,altair-3\nSet tls.cert, tls.key \
         and tls.ca on each broker to the generated files. Store ca.key securely elsewhere: anyone who has \
         it can issue certificates for the cluster"
    )]
    Create(CreateCertsArgs),
    /// Create a client certificate for mTLS authentication of a user. It cannot be used as a broker
    /// certificate
    User(IssueUserCertArgs),
}

#[derive(Debug, Args)]
pub(super) struct CreateCertsArgs {
    /// Output directory
    #[arg(long, value_name = "FOLDER", default_value = "certs")]
    out: PathBuf,
    /// Host name or IP address that clients use to reach a broker; can be repeated
    #[arg(
        long = "host",
        value_name = "HOST",
        value_delimiter = ',',
        default_value = "localhost,127.0.0.1,::1"
    )]
    hosts: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct IssueUserCertArgs {
    /// Name of the user
    name: String,
    /// Directory that contains the CA; the new files are written there too
    #[arg(long, value_name = "FOLDER", default_value = "certs")]
    out: PathBuf,
}

pub(super) fn run(command: &CertsCommand) -> Result<ExitCode> {
    let message = match command {
        CertsCommand::Create(CreateCertsArgs { out, hosts }) => create(out, hosts)?,
        CertsCommand::User(IssueUserCertArgs { name, out }) => create_user_cert(out, name)?,
    };
    writeln!(io::stdout(), "{message}")?;
    Ok(ExitCode::SUCCESS)
}

/// Creates a broker certificate in `out`, and the CA if it is missing. Returns a message that shows how to
/// configure them.
pub(crate) fn create(out: &Path, hosts: &[String]) -> Result<String> {
    std::fs::create_dir_all(out).with_context(|| format!("creating {}", out.display()))?;
    let key_file = out.join("ca.key");
    if !key_file.exists() {
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        let certificate = ca_params()?.self_signed(&key)?;
        write_key(&key_file, &key)?;
        write_file(&out.join("ca.crt"), &certificate.pem())?;
    }
    let mut params = cert_params("altair-broker", hosts)?;
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    issue_certificate(out, "broker", &params)?;
    let dir = out.display();
    Ok(format!(
        "wrote certificates for {} to {dir}\n\ntls:\n  mode: required\n  cert: \
             {dir}/broker.crt\n  key: {dir}/broker.key\n  ca: {dir}/ca.crt",
        hosts.join(", ")
    ))
}

fn create_user_cert(out: &Path, name: &str) -> Result<String> {
    let is_valid_file_name = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0']);
    ensure!(
        is_valid_file_name && !["ca", "broker", "*"].contains(&name) && !name.starts_with("role:"),
        "invalid user name for a certificate: {name:?}"
    );
    let mut params = cert_params(name, &[])?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    issue_certificate(out, name, &params)?;
    let dir = out.display();
    Ok(format!(
        "to authenticate as {name}, set ALTAIR_CERT={dir}/{name}.crt ALTAIR_KEY={dir}/{name}.key \
             ALTAIR_CA={dir}/ca.crt"
    ))
}

fn ca_params() -> Result<CertificateParams> {
    let mut params = cert_params(CA_COMMON_NAME, &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_after = now() + CA_VALIDITY;
    Ok(params)
}

fn cert_params(name: &str, hosts: &[String]) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).context("a host is not a valid DNS name or IP address")?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = now() - CLOCK_SKEW_MARGIN;
    params.not_after = now() + CERT_VALIDITY;
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

#[expect(clippy::disallowed_methods, reason = "certificate validity is based on wall-clock time")]
fn now() -> OffsetDateTime {
    std::time::SystemTime::now().into()
}

/// Generates a key pair, signs a certificate for it with the CA in `out`, and writes both files.
fn issue_certificate(out: &Path, name: &str, params: &CertificateParams) -> Result<()> {
    let key_file = out.join("ca.key");
    let key = std::fs::read_to_string(&key_file).with_context(|| {
        format!(
            "no certificate authority found in {}: set --out to the directory that contains ca.key, or \
             create one with altair certs create",
            out.display()
        )
    })?;
    let issuer =
        Issuer::new(ca_params()?, KeyPair::from_pem(&key).context("ca.key is not a valid private key")?);
    let key_pair = KeyPair::generate_for(KEY_ALGORITHM)?;
    let certificate = params.signed_by(&key_pair, &issuer)?;
    write_key(&out.join(format!("{name}.key")), &key_pair)?;
    write_file(&out.join(format!("{name}.crt")), &certificate.pem())
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

fn write_key(path: &Path, key: &KeyPair) -> Result<()> {
    write_secret(path, &key.serialize_pem()).with_context(|| format!("writing {}", path.display()))
}
