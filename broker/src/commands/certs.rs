//! `altair certs`: a certificate authority for one cluster, and certificates from it.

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

/// As strong as the key exchange. P-384, the library's choice, makes each new connection dearer.
const KEYS: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
/// Common name of the authority.
const AUTHORITY: &str = "Altair cluster";
/// How long the authority and its certificates are good.
const AUTHORITY_FOR: Duration = Duration::from_secs(10 * 365 * 86_400);
const GOOD_FOR: Duration = Duration::from_secs(825 * 86_400);
/// Clocks differ: certificates are good from a little earlier on.
const EARLIER: Duration = Duration::from_secs(3_600);

#[derive(Debug, Subcommand)]
pub(super) enum Certs {
    /// Make a certificate for brokers, and the authority that signs it if the folder has none yet
    #[command(
        after_help = "Example: altair certs create --out certs --host altair-1,altair-2,altair-3\nSet tls.cert, tls.key \
         and tls.ca on each broker to the generated files. Store ca.key securely elsewhere: anyone who has \
         it can issue certificates for the cluster"
    )]
    Create(Create),
    /// Make a certificate with which a user logs in. It makes nobody a broker
    User(User),
}

#[derive(Debug, Args)]
pub(super) struct Create {
    /// Folder for the files
    #[arg(long, value_name = "FOLDER", default_value = "certs")]
    out: PathBuf,
    /// Name or address under which clients reach a broker; can be repeated
    #[arg(
        long = "host",
        value_name = "HOST",
        value_delimiter = ',',
        default_value = "localhost,127.0.0.1,::1"
    )]
    hosts: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct User {
    /// Name of the user
    name: String,
    /// Folder with the authority, and for the files
    #[arg(long, value_name = "FOLDER", default_value = "certs")]
    out: PathBuf,
}

pub(super) fn run(command: &Certs) -> Result<ExitCode> {
    let made = match command {
        Certs::Create(Create { out, hosts }) => create(out, hosts)?,
        Certs::User(User { name, out }) => user(out, name)?,
    };
    writeln!(io::stdout(), "{made}")?;
    Ok(ExitCode::SUCCESS)
}

/// Makes what a cluster needs in a folder; the text says what to do with it.
pub(crate) fn create(out: &Path, hosts: &[String]) -> Result<String> {
    std::fs::create_dir_all(out).with_context(|| format!("creating {}", out.display()))?;
    let key_file = out.join("ca.key");
    if !key_file.exists() {
        let key = KeyPair::generate_for(KEYS)?;
        let certificate = authority()?.self_signed(&key)?;
        write_key(&key_file, &key)?;
        write(&out.join("ca.crt"), &certificate.pem())?;
    }
    let mut params = params("altair-broker", hosts)?;
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    sign(out, "broker", &params)?;
    let folder = out.display();
    Ok(format!(
        "wrote certificates for {} to {folder}\n\ntls:\n  mode: required\n  cert: \
             {folder}/broker.crt\n  key: {folder}/broker.key\n  ca: {folder}/ca.crt",
        hosts.join(", ")
    ))
}

fn user(out: &Path, name: &str) -> Result<String> {
    let is_file = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0']);
    ensure!(
        is_file && !["ca", "broker", "*"].contains(&name) && !name.starts_with("role:"),
        "invalid user name for a certificate: {name:?}"
    );
    let mut params = params(name, &[])?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(out, name, &params)?;
    let folder = out.display();
    Ok(format!(
        "to authenticate as {name}, set ALTAIR_CERT={folder}/{name}.crt ALTAIR_KEY={folder}/{name}.key \
             ALTAIR_CA={folder}/ca.crt"
    ))
}

fn authority() -> Result<CertificateParams> {
    let mut params = params(AUTHORITY, &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_after = now() + AUTHORITY_FOR;
    Ok(params)
}

fn params(name: &str, hosts: &[String]) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).context("a host is not a valid DNS name or IP address")?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = now() - EARLIER;
    params.not_after = now() + GOOD_FOR;
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

#[expect(clippy::disallowed_methods, reason = "certificate validity is based on wall-clock time")]
fn now() -> OffsetDateTime {
    std::time::SystemTime::now().into()
}

/// Signs a certificate with the folder's authority, and writes it with a key of its own.
fn sign(out: &Path, name: &str, params: &CertificateParams) -> Result<()> {
    let key_file = out.join("ca.key");
    let key = std::fs::read_to_string(&key_file).with_context(|| {
        format!(
            "no certificate authority found in {}: set --out to the directory that contains ca.key, or \
             create one with altair certs create",
            out.display()
        )
    })?;
    let issuer =
        Issuer::new(authority()?, KeyPair::from_pem(&key).context("ca.key is not a valid private key")?);
    let own = KeyPair::generate_for(KEYS)?;
    let certificate = params.signed_by(&own, &issuer)?;
    write_key(&out.join(format!("{name}.key")), &own)?;
    write(&out.join(format!("{name}.crt")), &certificate.pem())
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

fn write_key(path: &Path, key: &KeyPair) -> Result<()> {
    write_secret(path, &key.serialize_pem()).with_context(|| format!("writing {}", path.display()))
}
