//! TLS around the streams of all listeners, and between brokers.
//!
//! Clients may show a certificate; brokers must. A broker is who has a certificate of the cluster's authority that is good for servers:
//! one that is only good for clients does not let anybody in there. Names are checked by clients alone, since brokers move.
//! Certificates can be changed while connections are open: new ones use the new.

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

/// A client that has not finished its handshake by then is cut off.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// The first byte of a handshake; no protocol of ours begins with it.
const HANDSHAKE: u8 = 0x16;
/// What brokers say to each other over TLS.
const PEERS: &str = "altair-peer";

/// Which connections use TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// None.
    #[default]
    Off,
    /// Those whose other end wants it: for the time in which a cluster changes over.
    Both,
    /// All.
    Required,
}

/// What a certificate says about its owner that becomes the user's name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum UserFrom {
    /// The common name of its subject.
    #[default]
    CommonName,
    /// Its first DNS name.
    Dns,
    /// Its first address of mail.
    Email,
    /// Nothing: certificates make nobody a user.
    Nothing,
}

/// Certificates and their key, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The broker's certificate, with those between it and the authority.
    pub certificate: Vec<u8>,
    /// Its key.
    pub key: Vec<u8>,
    /// The authorities whose certificates are taken.
    pub authorities: Vec<u8>,
    /// The certificate that clients are shown, and its key, if it is another one.
    pub for_clients: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for TlsFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsFiles")
    }
}

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is no PEM, or lacks what it should hold.
    #[error("{0}")]
    File(&'static str),
    /// They do not fit together.
    #[error("invalid TLS certificate or key: {0}")]
    Unfit(#[from] Error),
}

/// What certificates make possible.
struct Made {
    clients: ServerConfig,
    brokers: ServerConfig,
    to_brokers: Arc<ClientConfig>,
    judge: Arc<BrokerJudge>,
    /// When the first certificate of the chain ends. Unit: ms since 1970.
    ends_ms: i64,
}

/// TLS as this broker speaks it.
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

/// A connection that was accepted: whether nobody else can read it, and the user that the other end's certificate names.
pub struct Accepted {
    /// What is said over it.
    pub stream: BoxStream,
    /// True if it uses TLS.
    pub is_private: bool,
    /// The user.
    pub user: Option<Arc<str>>,
}

fn certificates(pem: &[u8], fault: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|found| !found.is_empty()).ok_or(TlsError::File(fault))
}

/// A certificate with those between it and the authority, and its key.
type Pair = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// True if the first certificate of a PEM text is good for whoever opens a connection; what cannot be read is.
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
    /// What brokers show each other.
    fn own(&self) -> Result<Pair, TlsError> {
        let chain = certificates(&self.certificate, "tls.cert does not contain a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&self.key);
        Ok((chain, key.map_err(|_| TlsError::File("tls.key does not contain a PEM private key"))?))
    }

    /// What clients are shown.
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
            // Whoever is alone visits nobody but itself, and its doors take visitors without a certificate.
            to_brokers.with_no_client_auth()
        };
        to_brokers.alpn_protocols = vec![PEERS.into()];
        Ok(Self { clients, brokers, to_brokers: Arc::new(to_brokers), judge, ends_ms })
    }
}

impl Tls {
    /// TLS with these certificates.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn new(mode: TlsMode, user_from: UserFrom, files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self { mode, user_from, made: ArcSwap::from_pointee(Made::new(files)?) })
    }

    /// Uses other certificates for connections from now on.
    ///
    /// # Errors
    /// [`TlsError`]: then the ones before stay.
    pub fn renew(&self, files: &TlsFiles) -> Result<(), TlsError> {
        self.made.store(Arc::new(Made::new(files)?));
        Ok(())
    }

    /// When the broker's certificate ends, or one between it and the authority. Unit: ms since 1970.
    pub fn ends_ms(&self) -> i64 {
        self.made.load().ends_ms
    }

    /// Takes a client's connection, which may use TLS or, during a change, not. `protocol` is what is spoken over it.
    ///
    /// # Errors
    /// If the handshake fails, or is not finished in time.
    pub async fn accept(&self, stream: BoxStream, protocol: &str) -> io::Result<Accepted> {
        timeout(HANDSHAKE_WITHIN, self.greet(stream, protocol))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Comes in by a door of a broker of this cluster, by whatever name it is reached: for probes.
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

/// What a client without TLS is told. Whatever it speaks, people can read it.
const ONLY_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\naltair-tls: required\r\ncontent-type: text/plain\r\n\
    content-length: 46\r\nconnection: close\r\n\r\nthis port speaks TLS only: use it, with https\n";

async fn tell_plainly(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.write_all(ONLY_TLS).await?;
    stream.shutdown().await?;
    // Closing a socket with unread bytes resets it, and the client would lose the answer.
    let mut heard = [0; 1024];
    while stream.read(&mut heard).await? > 0 {}
    Ok(())
}

/// When a certificate ends. Unit: ms since 1970.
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

/// Tells brokers from others, by their certificates and not by their names. The one that clients are shown
/// instead is a broker's, too, whoever made it.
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
        // The name is looked at last: everything else is right by then.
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

/// The network between brokers, with TLS around each stream.
pub struct PeerNet {
    net: Arc<dyn Net>,
    tls: Arc<Tls>,
}

impl PeerNet {
    /// The network `net` with TLS.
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
                // A broker that has not changed over yet hangs up.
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
            // The next broker does not wait for the handshake of this one.
            let greeting = async move { Ok(tls.accept(stream, PEERS).await?.stream) }.boxed();
            Ok((Box::new(Promised::Greeting(greeting)) as BoxStream, from))
        }
        .boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// A stream that is there once its handshake is over.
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

/// A stream of which one byte was read to see what it is.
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
