//! Accepts client connections for all protocol frontends. A frontend crate only defines how one connection is
//! served.
//!
//! A binary lists its [`UnboundFrontend`]s. Each is bound, then opened on an [`Api`], and closed by shutting down
//! its task scope:
//!
//! ```text
//! accept loop → connection permit → (optional TLS handshake) → ConnectionHandler::serve, in its own task
//!               no permit         → ConnectionHandler::rejection_response, then close
//! ```

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::runtime::{
    AcceptLoop, AcceptedConnection, BoxStream, BrokerTlsContext, CertificateUser, FileDescriptorBudget,
    Listener, Net, TaskScope,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use wire::api_error::ApiError;

use crate::Api;
use crate::access::connection_limits::{ConnectionLimiter, ConnectionPermit};

/// Time that a rejected client has for each of the handshake, its request and reading the response.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time for which a connection is served above the limits.
const ABOVE_LIMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The error returned when a frontend fails to start.
pub type FrontendStartError = Box<dyn Error + Send + Sync>;

/// Serves the client connections of a frontend. Extension point: each protocol has one implementation.
pub trait ConnectionHandler: Send + Sync + 'static {
    /// Serves a client until it disconnects. After the task scope is cancelled, only in-flight requests
    /// continue.
    fn serve(&self, client: AdmittedClientConnection) -> BoxFuture<'static, ()>;

    /// Waits until the listener must be suspended. A suspended listener refuses connections as if the broker
    /// were down, which suits a protocol that has no error to send a client to another broker.
    fn suspended(&self) -> BoxFuture<'_, ()> {
        std::future::pending().boxed()
    }

    /// Waits until a suspended listener may accept connections again.
    fn resumed(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    /// The ALPN protocol ID to negotiate in the TLS handshake.
    fn alpn_protocol(&self) -> &'static str {
        "http/1.1"
    }

    /// The response sent to a rejected client after its first bytes arrive. If it is empty, the connection is
    /// closed immediately.
    fn rejection_response(&self, _error: &ApiError) -> Bytes {
        Bytes::new()
    }

    /// The first bytes of a rejected client that is served anyway. The handler must then restrict it to monitoring and
    /// administration, and close the connection soon. See [`ConnectionPermit::rejection`].
    fn administrative_prefix(&self) -> Option<&'static [u8]> {
        None
    }

    /// The response to a rejected client whose first bytes are a health check, which the limits must not fail.
    fn health_check_response<'a>(&'a self, _request: &'a [u8]) -> BoxFuture<'a, Option<Bytes>> {
        std::future::ready(None).boxed()
    }
}

/// A client connection that was admitted under the connection limits.
pub struct AdmittedClientConnection {
    /// The byte stream to and from the client.
    pub stream: BoxStream,
    /// The client's socket address.
    pub peer_addr: SocketAddr,
    /// Name of the listener that accepted the connection.
    pub listener: &'static str,
    /// The connection permit, which must be held until the connection closes.
    pub admission: ConnectionPermit,
    /// The frontend's task scope, in which all tasks for this client are spawned.
    pub tasks: TaskScope,
    /// Whether the connection is encrypted, and the user that its client certificate identifies.
    pub tls_info: ConnectionTlsInfo,
}

/// The TLS properties of a connection.
#[derive(Debug, Clone, Default)]
pub struct ConnectionTlsInfo {
    /// True if third parties cannot read the connection.
    pub is_private: bool,
    /// The user named in the client certificate.
    pub user: Option<Arc<CertificateUser>>,
}

/// Builds the connection handler once the broker has started.
type ConnectionHandlerFactory =
    Box<dyn FnOnce(&Api, &TaskScope) -> Result<Arc<dyn ConnectionHandler>, FrontendStartError> + Send>;

/// A protocol frontend that is configured but not yet listening.
pub struct UnboundFrontend {
    name: &'static str,
    address: SocketAddr,
    advertise: String,
    is_optional: bool,
    has_quick_acks: bool,
    build: ConnectionHandlerFactory,
}

impl UnboundFrontend {
    /// Creates a frontend called `name` that will listen on `address`. `build` creates its connection
    /// handler.
    pub fn new(
        name: &'static str,
        address: SocketAddr,
        build: impl FnOnce(&Api, &TaskScope) -> Result<Arc<dyn ConnectionHandler>, FrontendStartError>
        + Send
        + 'static,
    ) -> Self {
        Self {
            name,
            address,
            advertise: String::new(),
            is_optional: false,
            has_quick_acks: false,
            build: Box::new(build),
        }
    }

    /// Sets the `host:port` advertised to clients, if it differs from the listen address.
    #[must_use]
    pub fn advertise(mut self, advertise: &str) -> Self {
        advertise.clone_into(&mut self.advertise);
        self
    }

    /// Allows the broker to start without this frontend if its address is already in use.
    #[must_use]
    pub fn optional(mut self, is_optional: bool) -> Self {
        self.is_optional = is_optional;
        self
    }

    /// Binds with [`Net::listen_with_quick_acks`].
    #[must_use]
    pub fn with_quick_acks(mut self) -> Self {
        self.has_quick_acks = true;
        self
    }

    /// True if the broker may start without this frontend.
    pub fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Name of the listener.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The configured listen address. Port 0 selects a free port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Binds the listen address. Clients can then connect, but are not served until the frontend is opened.
    ///
    /// # Errors
    /// Returns the operating system's error, for example if the port is in use.
    pub fn bind(self, net: &dyn Net) -> BoxFuture<'_, io::Result<BoundFrontend>> {
        async move {
            let listener = match self.has_quick_acks {
                true => net.listen_with_quick_acks(self.address).await?,
                false => net.listen(self.address).await?,
            };
            let address = listener.local_addr()?;
            Ok(BoundFrontend {
                name: self.name,
                address,
                advertise: self.advertise,
                listener,
                build: self.build,
            })
        }
        .boxed()
    }
}

/// A frontend that has bound its address but is not serving clients yet.
pub struct BoundFrontend {
    name: &'static str,
    address: SocketAddr,
    advertise: String,
    listener: Box<dyn Listener>,
    build: ConnectionHandlerFactory,
}

impl BoundFrontend {
    /// Name of the listener.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The bound listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The configured advertised address, or an empty string if there is none.
    pub fn advertised(&self) -> &str {
        &self.advertise
    }

    /// Starts serving clients with `api`. All tasks run in `tasks`, a scope that belongs to this frontend
    /// alone.
    ///
    /// # Errors
    /// Fails if the connection handler cannot be built or the listener's address cannot be read.
    pub fn open(
        self,
        api: &Api,
        tls: Option<Arc<BrokerTlsContext>>,
        tasks: TaskScope,
    ) -> Result<RunningFrontend, FrontendStartError> {
        let handler = (self.build)(api, &tasks)?;
        Ok(RunningFrontend::start(
            self.name,
            self.listener,
            handler,
            tls,
            api.access.connections().clone(),
            tasks,
        )?)
    }
}

/// A frontend that is accepting clients.
#[derive(Debug)]
pub struct RunningFrontend {
    name: &'static str,
    address: SocketAddr,
    tasks: TaskScope,
}

impl RunningFrontend {
    /// Starts accepting clients on a named listener, within the limits of `connections`.
    ///
    /// # Errors
    /// Fails if the listener's local address cannot be read.
    pub fn start(
        name: &'static str,
        listener: Box<dyn Listener>,
        handler: Arc<dyn ConnectionHandler>,
        tls: Option<Arc<BrokerTlsContext>>,
        connections: ConnectionLimiter,
        tasks: TaskScope,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let accept_loop = AcceptLoop::new(listener, name, tasks.token(), connections.error_counter());
        let rejection_permits =
            Arc::new(Semaphore::new(FileDescriptorBudget::current().rejected_connections()));
        let acceptor =
            ClientAcceptor { name, handler, tls, connections, tasks: tasks.clone(), rejection_permits };
        tasks.spawn("accept", Arc::new(acceptor).run(accept_loop));
        Ok(Self { name, address, tasks })
    }

    /// Name of the listener.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The bound listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting connections, lets in-flight requests finish, and aborts whatever remains at the
    /// deadline.
    pub fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, bool> {
        self.tasks.shutdown(deadline).boxed()
    }
}

/// Accepts connections from a listener, applies the connection limits and TLS, and passes them to the
/// handler.
struct ClientAcceptor {
    name: &'static str,
    handler: Arc<dyn ConnectionHandler>,
    /// The TLS configuration, or `None` for plaintext.
    tls: Option<Arc<BrokerTlsContext>>,
    connections: ConnectionLimiter,
    tasks: TaskScope,
    /// Further clients are disconnected without a response, so that rejecting stays cheap.
    rejection_permits: Arc<Semaphore>,
}

impl ClientAcceptor {
    async fn run(self: Arc<Self>, mut accept_loop: AcceptLoop) {
        while !self.tasks.token().is_cancelled() {
            let accepted = tokio::select! {
                biased;
                () = self.handler.suspended() => {
                    accept_loop.suspend_until(self.handler.resumed()).await;
                    continue;
                }
                accepted = accept_loop.next() => accepted,
            };
            let Some((stream, peer_addr)) = accepted else { break };
            match self.connections.admit(peer_addr.ip()) {
                Ok(admission) => self.spawn_connection(stream, peer_addr, admission),
                Err(error) => self.reject(stream, peer_addr, error),
            }
        }
    }

    fn spawn_connection(&self, stream: BoxStream, peer_addr: SocketAddr, admission: ConnectionPermit) {
        let (handler, tasks, listener) = (self.handler.clone(), self.tasks.clone(), self.name);
        let (tls, stop) = (self.tls.clone(), self.tasks.token());
        self.tasks.spawn("connection", async move {
            // The handshake runs in the connection's own task and under its permit, before the handler reads
            // the first byte.
            let (stream, tls_info) = match tls {
                None => (stream, ConnectionTlsInfo::default()),
                Some(tls) => {
                    let accepted = tokio::select! {
                        () = stop.cancelled() => return,
                        accepted = tls.accept(stream, handler.alpn_protocol(), peer_addr.ip()) => accepted,
                    };
                    match accepted {
                        Ok(AcceptedConnection { stream, is_encrypted: is_private, user }) => (stream, ConnectionTlsInfo { is_private, user }),
                        Err(error) => {
                            return tracing::debug!(listener, from = %peer_addr, %error, "TLS handshake failed");
                        }
                    }
                }
            };
            let revoked = admission.connection().revocation_token();
            tokio::select! {
                () = handler.serve(AdmittedClientConnection { stream, peer_addr, listener, admission, tasks, tls_info }) => {}
                () = revoked.cancelled() => {
                    tracing::debug!(listener, from = %peer_addr, "closed connection for its credentials, its file descriptor or its unread responses");
                }
            }
        });
    }

    fn reject(self: &Arc<Self>, stream: BoxStream, peer_addr: SocketAddr, error: ApiError) {
        tracing::debug!(listener = self.name, from = %peer_addr, error = %format_args!("{error:#}"), "rejected connection");
        if self.handler.rejection_response(&error).is_empty()
            && self.handler.administrative_prefix().is_none()
        {
            return;
        }
        let Ok(permit) = self.rejection_permits.clone().try_acquire_owned() else { return };
        let acceptor = self.clone();
        // Best effort: it does not matter whether the client receives the response.
        self.tasks.spawn("refusal", async move {
            drop(acceptor.respond_to_rejected(stream, peer_addr, permit, error).await)
        });
    }

    /// Waits for the client's first bytes, and sends the rejection unless they are a health check or may be administrative.
    async fn respond_to_rejected(
        &self,
        mut stream: BoxStream,
        peer_addr: SocketAddr,
        permit: OwnedSemaphorePermit,
        error: ApiError,
    ) -> io::Result<()> {
        let (handler, mut tls_info) = (&self.handler, ConnectionTlsInfo::default());
        if let Some(tls) = &self.tls {
            let accepted =
                timeout(REJECTION_TIMEOUT, tls.accept(stream, handler.alpn_protocol(), peer_addr.ip()))
                    .await??;
            (stream, tls_info) = (
                accepted.stream,
                ConnectionTlsInfo { is_private: accepted.is_encrypted, user: accepted.user },
            );
        }
        let prefix = handler.administrative_prefix();
        let request = read_first_bytes(&mut stream, prefix.unwrap_or_default()).await?;
        if !prefix.is_some_and(|prefix| request.starts_with(prefix)) {
            let response = handler
                .health_check_response(&request)
                .await
                .unwrap_or_else(|| handler.rejection_response(&error));
            return timeout(REJECTION_TIMEOUT, respond_and_close(stream, response)).await?;
        }
        let Some(admission) = self.connections.admit_above_limit(peer_addr.ip(), permit, error) else {
            return Ok(());
        };
        let (read, write) = tokio::io::split(stream);
        let stream = Box::new(tokio::io::join(io::Cursor::new(request).chain(read), write));
        let client = AdmittedClientConnection {
            stream,
            peer_addr,
            listener: self.name,
            admission,
            tasks: self.tasks.clone(),
            tls_info,
        };
        Ok(timeout(ABOVE_LIMIT_TIMEOUT, handler.serve(client)).await?)
    }
}

/// Reads enough to recognize a health check or `prefix`.
async fn read_first_bytes(stream: &mut BoxStream, prefix: &[u8]) -> io::Result<Vec<u8>> {
    let mut request = Vec::with_capacity(1024);
    // Most clients ignore a response that arrives before they have sent a request.
    if timeout(REJECTION_TIMEOUT, stream.read_buf(&mut request)).await?? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    // The request line can arrive in pieces, and always does if its first byte was read to detect TLS.
    let read_line = async {
        while (request.starts_with(b"G") || prefix.starts_with(&request))
            && !request.contains(&b'\n')
            && request.len() < request.capacity()
        {
            if stream.read_buf(&mut request).await? == 0 {
                break;
            }
        }
        io::Result::Ok(())
    };
    timeout(REJECTION_TIMEOUT, read_line).await??;
    Ok(request)
}

async fn respond_and_close(mut stream: BoxStream, response: Bytes) -> io::Result<()> {
    let mut buffer = [0; 1024];
    stream.write_all(&response).await?;
    stream.shutdown().await?;
    // Drain the socket: closing it with unread bytes resets the connection, and the client would lose the
    // response.
    while stream.read(&mut buffer).await? > 0 {}
    Ok(())
}
