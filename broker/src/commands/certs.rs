//! `altair certs`: creates a certificate authority (CA) for a cluster, and issues broker and user
//! certificates from it.

use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use local_cluster::dev::write_secret;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose,
};
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::Pem;

/// P-256 is as strong as the key exchange. P-384, the library's default, would make every TLS handshake more
/// expensive.
const KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
/// Common name of the CA certificate.
const CA_COMMON_NAME: &str = "Altair cluster";
/// File names, without the extension, of the CAs for `tls.ca` and `tls.clients_ca`.
const CLUSTER_CA: &str = "ca";
const CLIENTS_CA: &str = "clients-ca";
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Validity periods of the CA and of the certificates that it issues.
const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 86_400);
const CERT_VALIDITY: Duration = Duration::from_secs(825 * 86_400);
/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW_MARGIN: Duration = Duration::from_secs(3_600);

#[derive(Debug, Subcommand)]
pub(super) enum CertsCommand {
    /// Create or renew a broker certificate. In a new directory, also create the certificate authority (CA)
    /// that signs it
    #[command(
        after_help = "Example: altair certs create --out certs --host altair-1,altair-2,altair-3\nSet tls.cert, tls.key \
         and tls.ca on each broker to the generated files. Store ca.key securely elsewhere: anyone who has \
         it can issue certificates for the cluster"
    )]
    Create(CreateCertsArgs),
    /// Create a client certificate for mTLS authentication of a user. It cannot be used as a broker
    /// certificate
    #[command(after_help = "Example: altair certs user alice --out certs")]
    User(IssueUserCertArgs),
    /// Create a separate CA for tls.clients_ca, which then signs the certificates of users. Its key cannot
    /// issue broker certificates
    #[command(after_help = "Example: altair certs clients-ca --out certs")]
    ClientsCa {
        /// Output directory
        #[arg(long, value_name = "FOLDER", default_value = "certs")]
        out: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct CreateCertsArgs {
    /// Output directory
    #[arg(long, value_name = "FOLDER", default_value = "certs")]
    out: PathBuf,
    /// Host name or IP address that clients use to reach a broker; can be repeated. By default, a renewal keeps
    /// its hosts, and a first certificate gets localhost, 127.0.0.1 and ::1
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',')]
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
        CertsCommand::Create(CreateCertsArgs { out, hosts }) => create(out, &select_hosts(out, hosts)?)?,
        CertsCommand::User(IssueUserCertArgs { name, out }) => create_user_cert(out, name)?,
        CertsCommand::ClientsCa { out } => create_clients_ca(out)?,
    };
    writeln!(io::stdout(), "{message}")?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the hosts of the next broker certificate. Clients cannot connect through a host that a renewal drops.
fn select_hosts(out: &Path, requested: &[String]) -> Result<Vec<String>> {
    let current = read_hosts(&out.join("broker.crt")).unwrap_or_default();
    if requested.is_empty() {
        return Ok(if current.is_empty() { LOCAL_HOSTS.map(str::to_owned).into() } else { current });
    }
    let is_same = |a: &str, b: &str| match (a.parse::<IpAddr>(), b.parse::<IpAddr>()) {
        (Ok(a), Ok(b)) => a == b,
        _ => a.eq_ignore_ascii_case(b),
    };
    for host in current.iter().filter(|host| !requested.iter().any(|kept| is_same(kept, host))) {
        writeln!(
            io::stderr(),
            "warning: the new certificate omits {}; if clients use that host, add it to --host",
            host.escape_debug()
        )?;
    }
    Ok(requested.to_vec())
}

/// Returns the DNS names and IP addresses of a certificate, or `None` if the file is missing or invalid.
fn read_hosts(file: &Path) -> Option<Vec<String>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(&std::fs::read(file).ok()?).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let hosts = names.iter().filter_map(|name| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    });
    Some(hosts.collect())
}

/// Creates a broker certificate in `out`, and the CA if it is missing. Returns a message that shows how to
/// configure them.
pub(crate) fn create(out: &Path, hosts: &[String]) -> Result<String> {
    std::fs::create_dir_all(out).with_context(|| format!("creating {}", out.display()))?;
    let mut params = cert_params("altair-broker", hosts)?;
    let key_file = out.join("ca.key");
    if !key_file.exists() {
        for name in ["ca.crt", "broker.crt", "broker.key"] {
            ensure!(
                !out.join(name).exists(),
                "{} contains {name} but no ca.key: put ca.key back to renew the broker certificate, or set \
                 --out to an empty directory to create a new certificate authority",
                out.display()
            );
        }
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        let certificate = ca_params()?.self_signed(&key)?;
        write_key(&key_file, &key)?;
        write_file(&out.join("ca.crt"), &certificate.pem())?;
    }
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    issue_certificate(out, CLUSTER_CA, "broker", params)?;
    let dir = out.display();
    Ok(format!(
        "wrote certificates for {} to {dir}\n\ntls:\n  mode: required\n  cert: \
             {dir}/broker.crt\n  key: {dir}/broker.key\n  ca: {dir}/ca.crt",
        hosts.join(", ")
    ))
}

fn has_clients_ca(out: &Path) -> bool {
    ["crt", "key"].iter().any(|extension| out.join(CLIENTS_CA).with_extension(extension).exists())
}

fn create_clients_ca(out: &Path) -> Result<String> {
    let dir = out.display();
    ensure!(!has_clients_ca(out), "{dir} already has a CA for clients: set --out to another directory");
    std::fs::create_dir_all(out).with_context(|| format!("creating {dir}"))?;
    let (mut params, key) = (ca_params()?, KeyPair::generate_for(KEY_ALGORITHM)?);
    params.distinguished_name.push(DnType::CommonName, "Altair clients");
    write_key(&out.join(CLIENTS_CA).with_extension("key"), &key)?;
    write_file(&out.join(CLIENTS_CA).with_extension("crt"), &params.self_signed(&key)?.pem())?;
    Ok(format!("wrote a CA for clients to {dir}\n\ntls:\n  clients_ca: {dir}/{CLIENTS_CA}.crt"))
}

fn create_user_cert(out: &Path, name: &str) -> Result<String> {
    let is_valid_file_name = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0']);
    ensure!(
        is_valid_file_name
            && ![CLUSTER_CA, CLIENTS_CA, "broker", "*"].contains(&name)
            && !name.starts_with("role:"),
        "invalid user name for a certificate: {name:?}"
    );
    let mut params = cert_params(name, &[])?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let ca = if has_clients_ca(out) { CLIENTS_CA } else { CLUSTER_CA };
    issue_certificate(out, ca, name, params)?;
    let dir = out.display();
    let trust = if out.join("ca.crt").exists() { format!(" ALTAIR_CA={dir}/ca.crt") } else { String::new() };
    Ok(format!(
        "signed with {dir}/{ca}.key\nto authenticate as {name}, set ALTAIR_CERT={dir}/{name}.crt ALTAIR_KEY={dir}/{name}.key{trust}"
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

/// Generates a key pair, signs a certificate for it with the CA `ca` in `out`, and writes both files.
fn issue_certificate(out: &Path, ca: &str, name: &str, mut params: CertificateParams) -> Result<()> {
    let [key_file, ca_file] = ["key", "crt"].map(|extension| out.join(ca).with_extension(extension));
    let key = std::fs::read_to_string(&key_file).with_context(|| {
        format!(
            "no certificate authority found in {}: set --out to the directory that contains {ca}.key, or \
             create one with altair certs create",
            out.display()
        )
    })?;
    let key = KeyPair::from_pem(&key).with_context(|| format!("{ca}.key is not a valid private key"))?;
    ensure!(ca == CLUSTER_CA || ca_file.exists(), "{} is missing", ca_file.display());
    let issuer = load_ca_params(&ca_file, &key)?;
    let ca_end = issuer.not_after.date();
    ensure!(
        issuer.not_after > now(),
        "{} expired on {ca_end}: create a new certificate authority in an empty directory",
        ca_file.display()
    );
    if issuer.not_after < params.not_after {
        writeln!(io::stderr(), "warning: the certificate expires on {ca_end}, together with its CA")?;
        params.not_after = issuer.not_after;
    }
    let key_pair = KeyPair::generate_for(KEY_ALGORITHM)?;
    let certificate = params.signed_by(&key_pair, &Issuer::new(issuer, key))?;
    let files = ["key", "crt"].map(|extension| out.join(format!("{name}.{extension}")));
    for file in files.iter().filter(|file| file.exists()) {
        writeln!(io::stderr(), "replacing {}", file.display())?;
    }
    write_key(&files[0], &key_pair)?;
    write_file(&files[1], &certificate.pem())
}

/// Returns the parameters of the CA. Fails if its certificate exists and has a different key, because a working
/// certificate would then be replaced with an untrusted one.
fn load_ca_params(ca_file: &Path, key: &KeyPair) -> Result<CertificateParams> {
    if !ca_file.exists() {
        return ca_params();
    }
    let bundle = std::fs::read(ca_file).with_context(|| format!("reading {}", ca_file.display()))?;
    let has_key = |pem: &Pem| {
        pem.parse_x509().is_ok_and(|ca| *ca.public_key().subject_public_key.data == *key.public_key_raw())
    };
    // A renewed CA can appear twice.
    let versions = Pem::iter_from_buffer(&bundle).map_while(Result::ok).filter(has_key);
    let latest = versions.max_by_key(|pem| pem.parse_x509().ok().map(|ca| ca.validity().not_after));
    let pem = latest.with_context(|| {
        format!(
            "{} does not belong to {}: use the key of that certificate authority",
            ca_file.with_extension("key").display(),
            ca_file.display()
        )
    })?;
    let ca = pem.parse_x509()?;
    issuer_params(&ca).with_context(|| format!("the subject of {} is not supported", ca_file.display()))
}

/// Copies the subject, expiry and key ID of a CA, which another tool such as Helm may have created. Verifiers compare
/// names byte by byte, so each attribute keeps its string type.
fn issuer_params(ca: &X509Certificate<'_>) -> Option<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.not_after = ca.validity().not_after.to_datetime();
    for attribute in ca.subject().iter_attributes() {
        let oid: Vec<u64> = attribute.attr_type().iter()?.collect();
        let text = attribute.as_str().ok()?;
        let value = match attribute.attr_value().header.tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            Tag::Utf8String => DnValue::Utf8String(text.to_owned()),
            _ => return None,
        };
        params.distinguished_name.push(DnType::from_oid(&oid), value);
    }
    for extension in ca.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
        }
    }
    // `rcgen` cannot represent repeated or multi-valued attributes.
    (params.distinguished_name.iter().count() == ca.subject().iter().count()).then_some(params)
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

fn write_key(path: &Path, key: &KeyPair) -> Result<()> {
    write_secret(path, &key.serialize_pem()).with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_replaced_only_with_the_key_of_their_ca() {
        let dir = tempfile::tempdir().unwrap();
        let (out, hosts) = (dir.path(), ["localhost".to_owned()]);
        let read = || ["ca.crt", "broker.key", "ann.key"].map(|name| std::fs::read(out.join(name)).unwrap());
        create(out, &hosts).unwrap();
        create_user_cert(out, "ann").unwrap();
        let before = read();
        std::fs::rename(out.join("ca.key"), out.join("saved")).unwrap();
        assert!(create(out, &hosts).unwrap_err().to_string().contains("ca.crt but no ca.key"));
        write_key(&out.join("ca.key"), &KeyPair::generate_for(KEY_ALGORITHM).unwrap()).unwrap();
        for result in [create(out, &hosts), create_user_cert(out, "ann")] {
            assert!(result.unwrap_err().to_string().contains("does not belong"));
        }
        assert_eq!(read(), before);
        std::fs::rename(out.join("saved"), out.join("ca.key")).unwrap();
        create(out, &hosts).unwrap();
        assert!(read()[0] == before[0] && read()[1] != before[1]);
    }

    fn read_pem(file: &Path) -> Pem {
        x509_parser::pem::parse_x509_pem(&std::fs::read(file).unwrap()).unwrap().1
    }

    #[test]
    fn certificate_does_not_outlive_its_ca() {
        let dir = tempfile::tempdir().unwrap();
        let (out, key) = (dir.path(), KeyPair::generate_for(KEY_ALGORITHM).unwrap());
        write_key(&out.join("ca.key"), &key).unwrap();
        let ca_until = |end| {
            let mut params = ca_params().unwrap();
            params.not_after = end;
            params.self_signed(&key).unwrap().pem()
        };
        let expired = ca_until(now() - Duration::from_secs(60));
        write_file(&out.join("ca.crt"), &expired).unwrap();
        for result in [create(out, &[]), create_user_cert(out, "ann")] {
            assert!(result.unwrap_err().to_string().contains("expired on"));
        }
        assert!(!out.join("broker.key").exists());
        let end = now() + CERT_VALIDITY / 2;
        write_file(&out.join("ca.crt"), &(expired + &ca_until(end))).unwrap();
        create(out, &[]).unwrap();
        let broker = read_pem(&out.join("broker.crt"));
        assert_eq!(broker.parse_x509().unwrap().validity().not_after.timestamp(), end.unix_timestamp());
    }

    #[test]
    fn clients_ca_signs_only_user_certificates_and_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path();
        create_clients_ca(out).unwrap();
        create(out, &[]).unwrap();
        create_user_cert(out, "ann").unwrap();
        let issuer = |file| read_pem(&out.join(file)).parse_x509().unwrap().issuer().to_string();
        assert_eq!(["ann.crt", "broker.crt"].map(issuer), ["CN=Altair clients", "CN=Altair cluster"]);
        assert!(create_clients_ca(out).is_err() && create_user_cert(out, CLIENTS_CA).is_err());
    }

    #[test]
    fn certificate_names_a_ca_from_another_tool_as_its_issuer() {
        let dir = tempfile::tempdir().unwrap();
        let (out, key) = (dir.path(), KeyPair::generate_for(KEY_ALGORITHM).unwrap());
        let mut params = ca_params().unwrap();
        let name = DnValue::PrintableString("shop".try_into().unwrap());
        params.distinguished_name.push(DnType::OrganizationName, name);
        params.key_identifier_method = KeyIdMethod::PreSpecified(vec![7; 20]);
        write_key(&out.join("ca.key"), &key).unwrap();
        write_file(&out.join("ca.crt"), &params.self_signed(&key).unwrap().pem()).unwrap();
        create(out, &["localhost".to_owned()]).unwrap();
        let [ca, broker] = ["ca.crt", "broker.crt"].map(|file| {
            let bytes = std::fs::read(out.join(file)).unwrap();
            x509_parser::pem::parse_x509_pem(&bytes).unwrap().1
        });
        assert_eq!(
            broker.parse_x509().unwrap().issuer().as_raw(),
            ca.parse_x509().unwrap().subject().as_raw()
        );
        assert!(broker.contents.windows(20).any(|bytes| bytes == [7_u8; 20]), "the authority key ID");
    }
}
