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

use super::distinguished_name::{common_name, format_distinguished_name};
use super::net::{BoxStream, Listener, Net};

/// Connections that have not completed the handshake within this time are closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS handshake. None of the broker's plaintext protocols starts with it.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// The ALPN protocol name for inter-broker connections.
const PEER_ALPN: &str = "altair-peer";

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

/// The contents of the PEM files with certificates and private keys.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPemContents {
    /// The broker's certificate, followed by any intermediate certificates.
    pub certificate: Vec<u8>,
    /// The private key for `certificate`.
    pub key: Vec<u8>,
    /// The trusted CA certificates.
    pub authorities: Vec<u8>,
    /// A separate certificate and private key to present to clients, if configured.
    pub for_clients: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for TlsPemContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsFiles")
    }
}

/// An error loading the TLS certificates.
#[derive(Debug, thiserror::Error)]
pub enum TlsCertLoadError {
    /// A file is not valid PEM, or does not have the expected content.
    #[error("{0}")]
    File(&'static str),
    /// The certificates or keys were rejected, for example because a key does not match its certificate.
    #[error("invalid TLS certificate or key: {0}")]
    Invalid(#[from] Error),
}

/// The rustls configurations built from one set of certificates.
struct RustlsConfigSet {
    client_listener: ServerConfig,
    peer_listener: ServerConfig,
    peer_connector: Arc<ClientConfig>,
    broker_verifier: Arc<BrokerCertVerifier>,
    /// The earliest expiry time among the broker's certificates, as Unix time in milliseconds.
    expires_ms: i64,
}

/// The broker's TLS mode and its reloadable certificates.
pub struct BrokerTlsContext {
    mode: TlsMode,
    user_from: CertUserNameField,
    configs: ArcSwap<RustlsConfigSet>,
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

fn parse_certificates(
    pem: &[u8],
    error_message: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsCertLoadError> {
    let parsed = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    parsed.ok().filter(|parsed| !parsed.is_empty()).ok_or(TlsCertLoadError::File(error_message))
}

/// A certificate chain and its private key.
type ChainAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Returns true if the first certificate in `pem` is valid for client authentication, or cannot be parsed.
#[must_use]
pub fn pem_allows_client_auth(pem: &[u8]) -> bool {
    parse_certificates(pem, "")
        .ok()
        .and_then(|chain| chain.into_iter().next())
        .is_none_or(|end_entity| allows_client_auth(&end_entity))
}

fn allows_client_auth(certificate: &CertificateDer<'_>) -> bool {
    use x509_parser::prelude::{FromDer as _, X509Certificate};
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return true };
    let usage = certificate.extended_key_usage().ok().flatten();
    usage.is_none_or(|usage| usage.value.any || usage.value.client_auth)
}

impl TlsPemContents {
    /// Returns the certificate chain and key that this broker presents to other brokers.
    fn broker_identity(&self) -> Result<ChainAndKey, TlsCertLoadError> {
        let chain = parse_certificates(&self.certificate, "tls.cert does not contain a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&self.key);
        Ok((chain, key.map_err(|_| TlsCertLoadError::File("tls.key does not contain a PEM private key"))?))
    }

    /// Returns the certificate chain and key that this broker presents to clients.
    fn client_facing_identity(&self) -> Result<ChainAndKey, TlsCertLoadError> {
        let Some((certificate, key)) = &self.for_clients else { return self.broker_identity() };
        let chain = parse_certificates(certificate, "tls.clients_cert does not contain a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key);
        Ok((
            chain,
            key.map_err(|_| TlsCertLoadError::File("tls.clients_key does not contain a PEM private key"))?,
        ))
    }
}

impl RustlsConfigSet {
    fn new(files: &TlsPemContents) -> Result<Self, TlsCertLoadError> {
        let provider = Arc::new(default_provider());
        let (chain, key) = files.broker_identity()?;
        let client_facing = files.client_facing_identity()?;
        let mut roots = RootCertStore::empty();
        for root in parse_certificates(&files.authorities, "tls.ca does not contain a PEM certificate")? {
            roots.add(root)?;
        }
        let roots = Arc::new(roots);
        let verifier = || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let invalid_ca = |_| TlsCertLoadError::File("tls.ca cannot be used to verify certificates");
        let server = |verifier, (chain, key): ChainAndKey| -> Result<ServerConfig, TlsCertLoadError> {
            Ok(ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain, key)?)
        };
        let expires_ms =
            chain.iter().chain(&client_facing.0).filter_map(certificate_expiry_ms).min().unwrap_or(i64::MAX);
        let inner = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let client_facing_cert = files.for_clients.as_ref().and_then(|_| client_facing.0.first().cloned());
        let broker_verifier =
            Arc::new(BrokerCertVerifier(inner.build().map_err(invalid_ca)?, client_facing_cert));
        let client_listener =
            server(verifier().allow_unauthenticated().build().map_err(invalid_ca)?, client_facing)?;
        let mut peer_listener =
            server(verifier().build().map_err(invalid_ca)?, (chain.clone(), key.clone_key()))?;
        peer_listener.alpn_protocols = vec![PEER_ALPN.into()];
        let peer_connector = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(broker_verifier.clone());
        let mut peer_connector = if chain.first().is_none_or(allows_client_auth) {
            peer_connector.with_client_auth_cert(chain, key)?
        } else {
            // The certificate is valid only for servers. A single broker connects only to itself, and its
            // client listeners do not require a client certificate.
            peer_connector.with_no_client_auth()
        };
        peer_connector.alpn_protocols = vec![PEER_ALPN.into()];
        Ok(Self {
            client_listener,
            peer_listener,
            peer_connector: Arc::new(peer_connector),
            broker_verifier,
            expires_ms,
        })
    }
}

impl BrokerTlsContext {
    /// Creates the TLS state from the given certificates.
    ///
    /// # Errors
    /// Returns [`TlsCertLoadError`] if the certificates or keys are invalid.
    pub fn new(
        mode: TlsMode,
        user_from: CertUserNameField,
        files: &TlsPemContents,
    ) -> Result<Self, TlsCertLoadError> {
        Ok(Self { mode, user_from, configs: ArcSwap::from_pointee(RustlsConfigSet::new(files)?) })
    }

    /// Returns the user of a client certificate with this distinguished name, if the subject determines the user.
    pub fn user_for_subject(&self, subject: &str) -> Option<String> {
        common_name(subject).filter(|_| self.user_from == CertUserNameField::CommonName)
    }

    /// Replaces the certificates for new connections.
    ///
    /// # Errors
    /// Returns [`TlsCertLoadError`] if the certificates or keys are invalid. The previous ones then remain in use.
    pub fn reload(&self, files: &TlsPemContents) -> Result<(), TlsCertLoadError> {
        self.configs.store(Arc::new(RustlsConfigSet::new(files)?));
        Ok(())
    }

    /// Returns the earliest expiry time among the broker's certificates, including intermediates, as Unix
    /// time in milliseconds.
    pub fn expires_ms(&self) -> i64 {
        self.configs.load().expires_ms
    }

    /// Accepts a connection with TLS or, in mode `both`, in plaintext. `protocol` is the ALPN name of the
    /// application protocol.
    ///
    /// # Errors
    /// Returns an error if the handshake fails or times out.
    pub async fn accept(&self, stream: BoxStream, protocol: &str) -> io::Result<AcceptedConnection> {
        timeout(HANDSHAKE_TIMEOUT, self.handshake(stream, protocol))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Performs a client handshake with a listener of one of this cluster's brokers, without verifying its
    /// host name. Used for health checks.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn connect_to_broker(&self, stream: BoxStream, protocol: &str) -> io::Result<BoxStream> {
        let mut config = ClientConfig::clone(&self.configs.load().peer_connector);
        config.alpn_protocols = vec![protocol.into()];
        let name = ServerName::try_from("altair").map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
    }

    async fn handshake(&self, mut stream: BoxStream, protocol: &str) -> io::Result<AcceptedConnection> {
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
        let configs = self.configs.load_full();
        let mut config = if protocol == PEER_ALPN {
            configs.peer_listener.clone()
        } else {
            configs.client_listener.clone()
        };
        if protocol != PEER_ALPN {
            config.alpn_protocols = vec![protocol.into()];
        }
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let peer_chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if protocol == PEER_ALPN {
            configs.broker_verifier.verify_broker(peer_chain)?;
        }
        let user = peer_chain.first().and_then(|certificate| certificate_user(certificate, self.user_from));
        Ok(AcceptedConnection { stream: Box::new(stream), is_encrypted: true, user })
    }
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

/// Returns a certificate's expiry time, as Unix time in milliseconds.
fn certificate_expiry_ms(certificate: &CertificateDer<'_>) -> Option<i64> {
    use x509_parser::prelude::{FromDer as _, X509Certificate};
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(certificate.validity().not_after.timestamp().saturating_mul(1_000))
}

fn certificate_user(
    certificate: &CertificateDer<'_>,
    from: CertUserNameField,
) -> Option<Arc<CertificateUser>> {
    use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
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

/// Verifies that a certificate belongs to a broker, ignoring host names. The separate client-facing
/// certificate, if there is one, is also accepted, regardless of its issuer.
#[derive(Debug)]
struct BrokerCertVerifier(Arc<WebPkiServerVerifier>, Option<CertificateDer<'static>>);

impl BrokerCertVerifier {
    fn verify_broker(&self, peer_chain: &[CertificateDer<'_>]) -> io::Result<()> {
        let Some((end_entity, intermediates)) = peer_chain.split_first() else {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "peer did not present a broker certificate",
            ));
        };
        let now = UnixTime::now();
        let name = ServerName::try_from("altair").map_err(io::Error::other)?;
        self.verify_server_cert(end_entity, intermediates, &name, &[], now).map(drop).map_err(|error| {
            io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("peer certificate does not belong to a broker of this cluster: {error}"),
            )
        })
    }
}

impl ServerCertVerifier for BrokerCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.1.as_ref() == Some(end_entity) {
            return Ok(ServerCertVerified::assertion());
        }
        // The name is verified last, so a name mismatch implies that all other checks passed.
        match self.0.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, end_entity, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, end_entity, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// The inter-broker network, which wraps every stream in TLS.
pub struct TlsPeerNetwork {
    net: Arc<dyn Net>,
    tls: Arc<BrokerTlsContext>,
}

impl TlsPeerNetwork {
    /// Wraps `net` in TLS.
    #[must_use]
    pub fn new(net: Arc<dyn Net>, tls: Arc<BrokerTlsContext>) -> Self {
        Self { net, tls }
    }
}

impl Net for TlsPeerNetwork {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move {
            let inner = self.net.listen(addr).await?;
            Ok(Box::new(TlsPeerListener { inner, tls: self.tls.clone() }) as Box<dyn Listener>)
        }
        .boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let secured = async {
                let stream = self.net.connect(addr, deadline).await?;
                let connector = TlsConnector::from(self.tls.configs.load().peer_connector.clone());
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

struct TlsPeerListener {
    inner: Box<dyn Listener>,
    tls: Arc<BrokerTlsContext>,
}

impl Listener for TlsPeerListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, from) = self.inner.accept().await?;
            let tls = self.tls.clone();
            // Run the handshake lazily, so that it does not delay accepting the next connection.
            let handshake = async move { Ok(tls.accept(stream, PEER_ALPN).await?.stream) }.boxed();
            Ok((Box::new(HandshakingStream::Handshaking(handshake)) as BoxStream, from))
        }
        .boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// A stream that completes its TLS handshake on first use.
enum HandshakingStream {
    Handshaking(BoxFuture<'static, io::Result<BoxStream>>),
    Open(BoxStream),
}

impl HandshakingStream {
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxStream>>> {
        if let Self::Handshaking(handshake) = self {
            match std::task::ready!(handshake.as_mut().poll(cx)) {
                Ok(stream) => *self = Self::Open(stream),
                Err(error) => {
                    *self = Self::Handshaking(ready(Err(error.kind().into())).boxed());
                    return Poll::Ready(Err(error));
                }
            }
        }
        match self {
            Self::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            Self::Handshaking(_) => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for HandshakingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for HandshakingStream {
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
