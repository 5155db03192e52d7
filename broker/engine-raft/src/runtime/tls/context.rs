//! The TLS state that all listeners share, and the server side of the handshake.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, Error};
use tokio_rustls::{TlsAcceptor, TlsConnector, client};
use x509_parser::prelude::GeneralName;

use super::certificate_log::CertificateLog;
use super::credentials::{CertificateExpiry, PEER_ALPN, TlsCertLoadError, TlsCredentials, TlsPemContents};
use super::peer_trust::{CertificateReport, PeerCertificates};
use super::verifiers::{
    BrokerCertVerifier, capture_certificate, describe_rejection, parse_x509, verify_server_chain,
};
use super::wide_trust::WideTrust;
use crate::runtime::distinguished_name::{common_name, format_distinguished_name};
use crate::runtime::net::BoxStream;

/// Connections that have not completed the handshake within this time are closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS handshake. None of the broker's plaintext protocols starts with it.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// Which connections use TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// TLS is disabled.
    #[default]
    Off,
    /// Both TLS and plaintext connections are accepted, for migrating a running cluster to TLS.
    Both,
    /// All connections must use TLS.
    Required,
}

/// The field of a client certificate that provides the user name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CertUserNameField {
    /// The subject's common name.
    #[default]
    CommonName,
    /// The first DNS name among the subject alternative names.
    Dns,
    /// The first email address among the subject alternative names.
    Email,
    /// Client certificates do not authenticate users.
    Disabled,
}

/// Why a broker may be unable to rejoin the cluster after a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsProblem {
    /// The files have changed, but the broker still uses the previous ones.
    NotLoaded(String),
    /// Other brokers reject the certificate that is in use.
    Untrusted(String),
}

/// The broker's TLS mode and its reloadable certificates.
pub struct BrokerTlsContext {
    pub(super) mode: TlsMode,
    user_from: CertUserNameField,
    pub(super) read_files: Box<dyn Fn() -> Result<TlsPemContents, TlsCertLoadError> + Send + Sync>,
    pub(super) loaded: ArcSwap<TlsCredentials>,
    pub(super) pending: ArcSwapOption<PeerCertificates>,
    /// The outcome of the latest attempt to reload.
    pub(super) problem: ArcSwapOption<TlsProblem>,
    certificate_log: CertificateLog,
}

impl fmt::Debug for BrokerTlsContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({:?})", self.mode)
    }
}

/// An accepted connection, with its encryption status and the user authenticated by its client certificate.
pub struct AcceptedConnection {
    /// The stream, which carries decrypted data if TLS is used.
    pub stream: BoxStream,
    /// True if the connection uses TLS.
    pub is_encrypted: bool,
    /// The user named by the client certificate, if any.
    pub user: Option<Arc<CertificateUser>>,
}

/// The names under which ACLs apply to the holder of a client certificate.
#[derive(Debug)]
pub struct CertificateUser {
    /// The field that `tls.user_from` selects.
    pub name: String,
    /// The whole subject, which is the user's name in Kafka.
    pub distinguished_name: String,
}

impl BrokerTlsContext {
    /// Creates the TLS state from the certificates that `read_files` returns.
    ///
    /// # Errors
    /// Returns [`TlsCertLoadError`] if the certificates or keys are unreadable or invalid.
    pub fn new(
        mode: TlsMode,
        user_from: CertUserNameField,
        read_files: impl Fn() -> Result<TlsPemContents, TlsCertLoadError> + Send + Sync + 'static,
    ) -> Result<Self, TlsCertLoadError> {
        Ok(Self {
            mode,
            user_from,
            loaded: ArcSwap::from_pointee(TlsCredentials::new(read_files()?)?),
            read_files: Box::new(read_files),
            pending: ArcSwapOption::empty(),
            problem: ArcSwapOption::empty(),
            certificate_log: CertificateLog::default(),
        })
    }

    /// Returns true if a client certificate authenticates a user.
    pub fn authenticates_users(&self) -> bool {
        self.user_from != CertUserNameField::Disabled
    }

    /// Returns the user of a client certificate with this distinguished name, if the subject determines the user.
    pub fn user_for_subject(&self, subject: &str) -> Option<String> {
        common_name(subject).filter(|_| self.user_from == CertUserNameField::CommonName)
    }

    /// Returns the first expiry among the certificates in use.
    pub fn expiry(&self) -> CertificateExpiry {
        self.loaded.load().expiry
    }

    /// Says why brokers with the same `tls.ca` would reject the certificate in use.
    pub fn trust_problem(&self) -> Option<String> {
        self.loaded.load().trust_problem()
    }

    /// Returns the CA above the issuer of the certificate in use, if `tls.ca` has one.
    pub fn wide_trust(&self) -> Option<WideTrust> {
        self.loaded.load().wide_trust.clone()
    }

    /// Describes the mismatch if clients would reject the certificate in use for each of `hosts`.
    pub fn host_problem(&self, hosts: &[String]) -> Option<String> {
        self.loaded.load().host_problem(hosts)
    }

    /// Reads the files, so that the result covers even a change that the reloader has not seen yet. Blocks.
    pub fn check_files(&self) -> Option<TlsProblem> {
        let is_loaded = (self.read_files)().is_ok_and(|files| files == self.loaded.load().files);
        match (is_loaded, self.problem.load().as_deref()) {
            (true, Some(problem @ TlsProblem::Untrusted(_)))
            | (false, Some(problem @ TlsProblem::NotLoaded(_))) => Some(problem.clone()),
            (true, _) => None,
            (false, _) => Some(TlsProblem::NotLoaded("the new ones are being checked".to_owned())),
        }
    }

    /// Returns the public certificates against which other brokers check their new files.
    pub fn report(&self) -> CertificateReport {
        // In this order, files that are being loaded appear in at least one of the fields.
        let pending = self.pending.load().as_deref().cloned();
        CertificateReport { pending, loaded: self.loaded.load().certificates.clone() }
    }

    /// Returns the client certificates that the operator should know about.
    pub fn certificate_log(&self) -> &CertificateLog {
        &self.certificate_log
    }

    /// Accepts a connection with TLS or, in mode `both`, in plaintext. `protocol` is the ALPN name of the
    /// application protocol.
    ///
    /// # Errors
    /// Returns an error if the handshake fails or times out.
    pub async fn accept(
        &self,
        stream: BoxStream,
        protocol: &str,
        from: IpAddr,
    ) -> io::Result<AcceptedConnection> {
        timeout(HANDSHAKE_TIMEOUT, self.handshake(stream, protocol, from))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn handshake(
        &self,
        mut stream: BoxStream,
        protocol: &str,
        from: IpAddr,
    ) -> io::Result<AcceptedConnection> {
        let mut first = [0];
        if stream.read(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let stream = PeekedStream { first: Some(first[0]), stream };
        if first != [TLS_HANDSHAKE_BYTE] {
            if self.mode == TlsMode::Required {
                if protocol != PEER_ALPN {
                    let _ = reject_plaintext(stream).await;
                }
                return Err(io::Error::new(io::ErrorKind::InvalidData, "this listener requires TLS"));
            }
            return Ok(AcceptedConnection { stream: Box::new(stream), is_encrypted: false, user: None });
        }
        let (loaded, is_peer) = (self.loaded.load_full(), protocol == PEER_ALPN);
        let mut config = if is_peer { loaded.peer_listener.clone() } else { loaded.client_listener.clone() };
        config.alpn_protocols = vec![protocol.into()];
        let record_rejection = |certificate: &[u8], error: &Error| {
            let prefix = if is_peer { "it cannot identify a broker, because " } else { "" };
            let reason = format!("{prefix}{}", describe_rejection(certificate, error));
            self.certificate_log.record_rejection(certificate, from, reason);
        };
        let handshake = Box::pin(TlsAcceptor::from(Arc::new(config)).accept(stream));
        let (accepted, presented) = capture_certificate(handshake).await;
        let stream = accepted.inspect_err(|error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
            if let (Some(certificate), Some(cause @ Error::InvalidCertificate(_))) = (&presented, cause) {
                record_rejection(certificate, cause);
            }
        })?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if is_peer {
            verify_server_chain(chain, &loaded.broker_roots, UnixTime::now()).map_err(|error| {
                presented.iter().for_each(|certificate| record_rejection(certificate, &error));
                let message =
                    format!("peer certificate does not belong to a broker of this cluster: {error}");
                io::Error::new(io::ErrorKind::PermissionDenied, message)
            })?;
        } else if presented.is_some()
            && !(from.is_loopback() && presented.as_ref() == loaded.certificates.chain.first())
        {
            // A tool on the broker's machine may use the broker's own certificate.
            self.certificate_log.record_if_broker_capable(chain, from, &loaded.broker_roots);
        }
        let user = chain.first().and_then(|certificate| certificate_user(certificate, self.user_from));
        Ok(AcceptedConnection { stream: Box::new(stream), is_encrypted: true, user })
    }
}

/// Performs a client handshake with a broker, whose host name does not matter.
pub(super) async fn connect_to_broker(
    config: Arc<ClientConfig>,
    stream: BoxStream,
) -> io::Result<client::TlsStream<BoxStream>> {
    let name = ServerName::try_from("altair").map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, stream).await
}

/// Performs a handshake with a broker's HTTP listener that authenticates neither side, so the stream must not carry
/// credentials. A probe cannot depend on the TLS files, because the broker may still be using earlier ones.
///
/// # Errors
/// If the handshake fails.
pub async fn connect_for_health_probe(stream: BoxStream) -> io::Result<BoxStream> {
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(BrokerCertVerifier::Unauthenticated))
        .with_no_client_auth();
    Ok(Box::new(connect_to_broker(Arc::new(config), stream).await?))
}

/// The response to a plaintext client on a TLS-only listener. It is HTTP, but is human-readable whichever
/// protocol the client uses.
const TLS_REQUIRED_RESPONSE: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\naltair-tls: required\r\ncontent-type: text/plain\r\n\
    content-length: 46\r\nconnection: close\r\n\r\nthis port speaks TLS only: connect with https\n";

async fn reject_plaintext(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.write_all(TLS_REQUIRED_RESPONSE).await?;
    stream.shutdown().await?;
    // Drain the input: closing a socket with unread data resets the connection, and the client would lose the
    // response.
    let mut discard = [0; 1024];
    while stream.read(&mut discard).await? > 0 {}
    Ok(())
}

fn certificate_user(
    certificate: &CertificateDer<'_>,
    from: CertUserNameField,
) -> Option<Arc<CertificateUser>> {
    let certificate = parse_x509(certificate)?;
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();
    let user = match from {
        CertUserNameField::Disabled => None,
        CertUserNameField::CommonName => {
            certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok())
        }
        CertUserNameField::Dns => names
            .iter()
            .find_map(|name| if let GeneralName::DNSName(name) = name { Some(*name) } else { None }),
        CertUserNameField::Email => names
            .iter()
            .find_map(|name| if let GeneralName::RFC822Name(name) = name { Some(*name) } else { None }),
    };
    let name = user.filter(|user| !user.is_empty())?.to_owned();
    Some(Arc::new(CertificateUser {
        name,
        distinguished_name: format_distinguished_name(certificate.subject()),
    }))
}

/// A stream whose first byte was read to detect TLS, and is returned again by the first read.
struct PeekedStream {
    first: Option<u8>,
    stream: BoxStream,
}

impl AsyncRead for PeekedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first) = self.first.take()
        {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for PeekedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
