//! TLS for all listeners and for inter-broker connections.
//!
//! A certificate is optional for clients and required for brokers. A peer counts as a broker if its
//! certificate was issued by the cluster's CA and is valid for server authentication, so a client-only
//! certificate cannot connect to the peer listener. Only clients verify host names, because broker addresses
//! change. Certificates can be reloaded while connections are open, and new connections then use the new
//! ones.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::{BoxFuture, FutureExt as _, ready};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::net::{BoxStream, Listener, Net};

/// Connections that have not completed the handshake within this time are closed.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// The first byte of a TLS handshake. None of the broker's plaintext protocols starts with it.
const HANDSHAKE: u8 = 0x16;
/// The ALPN protocol name for inter-broker connections.
const PEERS: &str = "altair-peer";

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
pub enum UserFrom {
    /// The subject's common name.
    #[default]
    CommonName,
    /// The first DNS name among the subject alternative names.
    Dns,
    /// The first email address among the subject alternative names.
    Email,
    /// Client certificates do not authenticate users.
    Nothing,
}

/// The contents of the PEM files with certificates and private keys.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The broker's certificate, followed by any intermediate certificates.
    pub certificate: Vec<u8>,
    /// The private key for `certificate`.
    pub key: Vec<u8>,
    /// The trusted CA certificates.
    pub authorities: Vec<u8>,
    /// A separate certificate and private key to present to clients, if configured.
    pub for_clients: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for TlsFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsFiles")
    }
}

/// An error loading the TLS certificates.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is not valid PEM, or does not have the expected content.
    #[error("{0}")]
    File(&'static str),
    /// The certificates or keys were rejected, for example because a key does not match its certificate.
    #[error("invalid TLS certificate or key: {0}")]
    Unfit(#[from] Error),
}

/// The rustls configurations built from one set of certificates.
struct Made {
    clients: ServerConfig,
    brokers: ServerConfig,
    to_brokers: Arc<ClientConfig>,
    judge: Arc<BrokerJudge>,
    /// The earliest expiry time among the broker's certificates, as Unix time in milliseconds.
    ends_ms: i64,
}

/// The broker's TLS mode and its reloadable certificates.
pub struct Tls {
    mode: TlsMode,
    user_from: UserFrom,
    made: ArcSwap<Made>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({:?})", self.mode)
    }
}

/// An accepted connection, with its encryption status and the user authenticated by its client certificate.
pub struct Accepted {
    /// The stream, which carries decrypted data if TLS is used.
    pub stream: BoxStream,
    /// True if the connection uses TLS.
    pub is_private: bool,
    /// The user named by the client certificate, if any.
    pub user: Option<Arc<str>>,
}

fn certificates(pem: &[u8], fault: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|found| !found.is_empty()).ok_or(TlsError::File(fault))
}

/// A certificate chain and its private key.
type Pair = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Returns true if the first certificate in `pem` is valid for client authentication, or cannot be parsed.
#[must_use]
pub fn lets_in(pem: &[u8]) -> bool {
    certificates(pem, "")
        .ok()
        .and_then(|chain| chain.into_iter().next())
        .is_none_or(|own| is_for_clients(&own))
}

fn is_for_clients(certificate: &CertificateDer<'_>) -> bool {
    use x509_parser::prelude::{FromDer as _, X509Certificate};
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return true };
    let usage = certificate.extended_key_usage().ok().flatten();
    usage.is_none_or(|usage| usage.value.any || usage.value.client_auth)
}

impl TlsFiles {
    /// Returns the certificate chain and key that this broker presents to other brokers.
    fn own(&self) -> Result<Pair, TlsError> {
        let chain = certificates(&self.certificate, "tls.cert does not contain a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&self.key);
        Ok((chain, key.map_err(|_| TlsError::File("tls.key does not contain a PEM private key"))?))
    }

    /// Returns the certificate chain and key that this broker presents to clients.
    fn shown(&self) -> Result<Pair, TlsError> {
        let Some((certificate, key)) = &self.for_clients else { return self.own() };
        let chain = certificates(certificate, "tls.clients_cert does not contain a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key);
        Ok((chain, key.map_err(|_| TlsError::File("tls.clients_key does not contain a PEM private key"))?))
    }
}

impl Made {
    fn new(files: &TlsFiles) -> Result<Self, TlsError> {
        let provider = Arc::new(default_provider());
        let (chain, key) = files.own()?;
        let shown = files.shown()?;
        let mut roots = RootCertStore::empty();
        for root in certificates(&files.authorities, "tls.ca does not contain a PEM certificate")? {
            roots.add(root)?;
        }
        let roots = Arc::new(roots);
        let verifier = || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let unfit = |_| TlsError::File("tls.ca cannot be used to verify certificates");
        let server = |verifier, (chain, key): Pair| -> Result<ServerConfig, TlsError> {
            Ok(ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain, key)?)
        };
        let ends_ms = chain.iter().chain(&shown.0).filter_map(end_of).min().unwrap_or(i64::MAX);
        let inner = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let to_clients = files.for_clients.as_ref().and_then(|_| shown.0.first().cloned());
        let judge = Arc::new(BrokerJudge(inner.build().map_err(unfit)?, to_clients));
        let clients = server(verifier().allow_unauthenticated().build().map_err(unfit)?, shown)?;
        let mut brokers = server(verifier().build().map_err(unfit)?, (chain.clone(), key.clone_key()))?;
        brokers.alpn_protocols = vec![PEERS.into()];
        let to_brokers = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(judge.clone());
        let mut to_brokers = if chain.first().is_none_or(is_for_clients) {
            to_brokers.with_client_auth_cert(chain, key)?
        } else {
            // The certificate is valid only for servers. A single broker connects only to itself, and its
            // client listeners do not require a client certificate.
            to_brokers.with_no_client_auth()
        };
        to_brokers.alpn_protocols = vec![PEERS.into()];
        Ok(Self { clients, brokers, to_brokers: Arc::new(to_brokers), judge, ends_ms })
    }
}

impl Tls {
    /// Creates the TLS state from the given certificates.
    ///
    /// # Errors
    /// Returns [`TlsError`] if the certificates or keys are invalid.
    pub fn new(mode: TlsMode, user_from: UserFrom, files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self { mode, user_from, made: ArcSwap::from_pointee(Made::new(files)?) })
    }

    /// Replaces the certificates for new connections.
    ///
    /// # Errors
    /// Returns [`TlsError`] if the certificates or keys are invalid. The previous ones then remain in use.
    pub fn renew(&self, files: &TlsFiles) -> Result<(), TlsError> {
        self.made.store(Arc::new(Made::new(files)?));
        Ok(())
    }

    /// Returns the earliest expiry time among the broker's certificates, including intermediates, as Unix
    /// time in milliseconds.
    pub fn ends_ms(&self) -> i64 {
        self.made.load().ends_ms
    }

    /// Accepts a connection with TLS or, in mode `both`, in plaintext. `protocol` is the ALPN name of the
    /// application protocol.
    ///
    /// # Errors
    /// Returns an error if the handshake fails or times out.
    pub async fn accept(&self, stream: BoxStream, protocol: &str) -> io::Result<Accepted> {
        timeout(HANDSHAKE_WITHIN, self.greet(stream, protocol))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Performs a client handshake with a listener of one of this cluster's brokers, without verifying its
    /// host name. Used for health checks.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn visit(&self, stream: BoxStream, protocol: &str) -> io::Result<BoxStream> {
        let mut config = ClientConfig::clone(&self.made.load().to_brokers);
        config.alpn_protocols = vec![protocol.into()];
        let name = ServerName::try_from("altair").map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
    }

    async fn greet(&self, mut stream: BoxStream, protocol: &str) -> io::Result<Accepted> {
        let mut first = [0];
        if stream.read(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let stream = Begun { first: Some(first[0]), stream };
        if first != [HANDSHAKE] {
            if self.mode == TlsMode::Required {
                if protocol != PEERS {
                    let _ = tell_plainly(stream).await;
                }
                return Err(io::Error::new(io::ErrorKind::InvalidData, "this listener requires TLS"));
            }
            return Ok(Accepted { stream: Box::new(stream), is_private: false, user: None });
        }
        let made = self.made.load_full();
        let mut config = if protocol == PEERS { made.brokers.clone() } else { made.clients.clone() };
        if protocol != PEERS {
            config.alpn_protocols = vec![protocol.into()];
        }
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if protocol == PEERS {
            made.judge.is_broker(shown)?;
        }
        let user = shown.first().and_then(|shown| user_of(shown, self.user_from));
        Ok(Accepted { stream: Box::new(stream), is_private: true, user })
    }
}

/// The response to a plaintext client on a TLS-only listener. It is HTTP, but is human-readable whichever
/// protocol the client uses.
const ONLY_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\naltair-tls: required\r\ncontent-type: text/plain\r\n\
    content-length: 46\r\nconnection: close\r\n\r\nthis port speaks TLS only: use it, with https\n";

async fn tell_plainly(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.write_all(ONLY_TLS).await?;
    stream.shutdown().await?;
    // Drain the input: closing a socket with unread data resets the connection, and the client would lose the
    // response.
    let mut heard = [0; 1024];
    while stream.read(&mut heard).await? > 0 {}
    Ok(())
}

/// Returns a certificate's expiry time, as Unix time in milliseconds.
fn end_of(certificate: &CertificateDer<'_>) -> Option<i64> {
    use x509_parser::prelude::{FromDer as _, X509Certificate};
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(certificate.validity().not_after.timestamp().saturating_mul(1_000))
}

fn user_of(certificate: &CertificateDer<'_>, from: UserFrom) -> Option<Arc<str>> {
    use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();
    let found = match from {
        UserFrom::Nothing => None,
        UserFrom::CommonName => {
            certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok())
        }
        UserFrom::Dns => names
            .iter()
            .find_map(|name| if let GeneralName::DNSName(name) = name { Some(*name) } else { None }),
        UserFrom::Email => names
            .iter()
            .find_map(|name| if let GeneralName::RFC822Name(name) = name { Some(*name) } else { None }),
    };
    found.filter(|found| !found.is_empty()).map(Into::into)
}

/// Verifies that a certificate belongs to a broker, ignoring host names. The separate client-facing
/// certificate, if there is one, is also accepted, regardless of its issuer.
#[derive(Debug)]
struct BrokerJudge(Arc<WebPkiServerVerifier>, Option<CertificateDer<'static>>);

impl BrokerJudge {
    fn is_broker(&self, shown: &[CertificateDer<'_>]) -> io::Result<()> {
        let Some((own, between)) = shown.split_first() else {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "peer did not present a broker certificate",
            ));
        };
        let now = UnixTime::now();
        let name = ServerName::try_from("altair").map_err(io::Error::other)?;
        self.verify_server_cert(own, between, &name, &[], now).map(drop).map_err(|error| {
            io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("peer certificate does not belong to a broker of this cluster: {error}"),
            )
        })
    }
}

impl ServerCertVerifier for BrokerJudge {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.1.as_ref() == Some(own) {
            return Ok(ServerCertVerified::assertion());
        }
        // The name is verified last, so a name mismatch implies that all other checks passed.
        match self.0.verify_server_cert(own, between, name, ocsp, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            judged => judged,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// The inter-broker network, which wraps every stream in TLS.
pub struct PeerNet {
    net: Arc<dyn Net>,
    tls: Arc<Tls>,
}

impl PeerNet {
    /// Wraps `net` in TLS.
    #[must_use]
    pub fn new(net: Arc<dyn Net>, tls: Arc<Tls>) -> Self {
        Self { net, tls }
    }
}

impl Net for PeerNet {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move {
            let inner = self.net.listen(addr).await?;
            Ok(Box::new(PeerListener { inner, tls: self.tls.clone() }) as Box<dyn Listener>)
        }
        .boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let secured = async {
                let stream = self.net.connect(addr, deadline).await?;
                let connector = TlsConnector::from(self.tls.made.load().to_brokers.clone());
                let name = ServerName::try_from("altair").map_err(io::Error::other)?;
                Ok::<_, io::Error>(Box::new(connector.connect(name, stream).await?) as BoxStream)
            };
            match timeout(deadline, secured).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                // A broker that does not have TLS enabled yet closes the connection, so retry in plaintext.
                Err(error)
                    if self.tls.mode == TlsMode::Both && error.kind() != io::ErrorKind::ConnectionRefused =>
                {
                    self.net.connect(addr, deadline).await
                }
                secured => secured,
            }
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Arc<[SocketAddr]>>> {
        self.net.lookup(addr)
    }
}

struct PeerListener {
    inner: Box<dyn Listener>,
    tls: Arc<Tls>,
}

impl Listener for PeerListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, from) = self.inner.accept().await?;
            let tls = self.tls.clone();
            // Run the handshake lazily, so that it does not delay accepting the next connection.
            let greeting = async move { Ok(tls.accept(stream, PEERS).await?.stream) }.boxed();
            Ok((Box::new(Promised::Greeting(greeting)) as BoxStream, from))
        }
        .boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// A stream that completes its TLS handshake on first use.
enum Promised {
    Greeting(BoxFuture<'static, io::Result<BoxStream>>),
    Open(BoxStream),
}

impl Promised {
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxStream>>> {
        if let Self::Greeting(greeting) = self {
            match std::task::ready!(greeting.as_mut().poll(cx)) {
                Ok(stream) => *self = Self::Open(stream),
                Err(error) => {
                    *self = Self::Greeting(ready(Err(error.kind().into())).boxed());
                    return Poll::Ready(Err(error));
                }
            }
        }
        match self {
            Self::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            Self::Greeting(_) => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for Promised {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Promised {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_open(cx))?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx))?.poll_shutdown(cx)
    }
}

/// A stream whose first byte was read to detect TLS, and is returned again by the first read.
struct Begun {
    first: Option<u8>,
    stream: BoxStream,
}

impl AsyncRead for Begun {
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

impl AsyncWrite for Begun {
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
