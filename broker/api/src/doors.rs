//! How clients come in: a door is a crate that says how one connection is served, and everything else is here.
//!
//! A program lists its [`Door`]s. Each is bound, then opened over an [`Api`], and closed by ending its scope of tasks:
//!
//! ```text
//! accept loop → a place for the connection → (the stream may be wrapped) → Serve::serve, in a task of its own
//!                                      none → Serve::refusal, and the end
//! ```

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::runtime::{AcceptLoop, Accepted, BoxStream, Listener, Net, Tasks, Tls};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use wire::api_error::ApiError;

use crate::Api;
use crate::access::connections::{Admission, Connections};

/// Refused clients that are being told why, for each door. More are cut off without a word: refusing must stay cheap.
const REFUSALS_MAX: usize = 64;
/// Time in which a refused client must have asked, and have taken its answer.
const REFUSAL_WITHIN: Duration = Duration::from_secs(2);

/// Why a door does not open.
pub type DoorError = Box<dyn Error + Send + Sync>;

/// What a door does with its clients. SEAM: one implementation for each protocol.
pub trait Serve: Send + Sync + 'static {
    /// Serves a client until it leaves. Once the scope of its tasks is cancelled, only what is in progress goes on.
    fn serve(&self, client: Client) -> BoxFuture<'static, ()>;

    /// What is spoken over its streams, as TLS names protocols.
    fn protocol(&self) -> &'static str {
        "http/1.1"
    }

    /// What a client without a place is told after its first words; nothing closes the connection at once.
    fn refusal(&self, _why: &ApiError) -> Bytes {
        Bytes::new()
    }
}

/// A client's connection that has its place.
pub struct Client {
    /// What it says, and where the answers go.
    pub stream: BoxStream,
    /// Where it comes from.
    pub from: SocketAddr,
    /// Name of the listener that it came to.
    pub listener: &'static str,
    /// Its place, to be held until the connection ends.
    pub admission: Admission,
    /// Scope of the door, for everything that is spawned for this client.
    pub tasks: Tasks,
    /// Who can read the connection, and who has proved to be at its other end.
    pub safety: Safety,
}

/// What TLS says of a connection.
#[derive(Debug, Clone, Default)]
pub struct Safety {
    /// True if nobody else can read it.
    pub is_private: bool,
    /// The user that the client's certificate names.
    pub user: Option<Arc<str>>,
}

/// Builds what serves clients, once the broker is there.
type Build = Box<dyn FnOnce(&Api, &Tasks) -> Result<Arc<dyn Serve>, DoorError> + Send>;

/// A door that is not open yet.
pub struct Door {
    name: &'static str,
    address: SocketAddr,
    advertise: String,
    is_optional: bool,
    build: Build,
}

impl Door {
    /// A door called `name` that is to listen on `address`. `build` makes what serves its clients.
    pub fn new(
        name: &'static str,
        address: SocketAddr,
        build: impl FnOnce(&Api, &Tasks) -> Result<Arc<dyn Serve>, DoorError> + Send + 'static,
    ) -> Self {
        Self { name, address, advertise: String::new(), is_optional: false, build: Box::new(build) }
    }

    /// Says under which `host:port` clients reach it, where that is not the address that it listens on.
    #[must_use]
    pub fn advertise(mut self, advertise: &str) -> Self {
        advertise.clone_into(&mut self.advertise);
        self
    }

    /// Lets the broker start without this door if somebody else has the address.
    #[must_use]
    pub fn optional(mut self, is_optional: bool) -> Self {
        self.is_optional = is_optional;
        self
    }

    /// True if the broker starts without it where it has to.
    pub fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Name of the listener.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Where it is to listen; port 0 takes a free one.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Takes the address. Clients can connect, and wait until the door opens.
    ///
    /// # Errors
    /// As the operating system says, for example when the port is taken.
    pub fn bind(self, net: &dyn Net) -> BoxFuture<'_, io::Result<BoundDoor>> {
        async move {
            let listener = net.listen(self.address).await?;
            let address = listener.local_addr()?;
            Ok(BoundDoor { name: self.name, address, advertise: self.advertise, listener, build: self.build })
        }
        .boxed()
    }
}

/// A door whose address is taken.
pub struct BoundDoor {
    name: &'static str,
    address: SocketAddr,
    advertise: String,
    listener: Box<dyn Listener>,
    build: Build,
}

impl BoundDoor {
    /// Name of the listener.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The address that is listened on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where clients reach it, if its settings say so.
    pub fn advertised(&self) -> &str {
        &self.advertise
    }

    /// Serves clients of `api` from now on. Everything runs in the scope `tasks`, which is this door's own.
    ///
    /// # Errors
    /// As the door says.
    pub fn open(self, api: &Api, tls: Option<Arc<Tls>>, tasks: Tasks) -> Result<OpenDoor, DoorError> {
        let serve = (self.build)(api, &tasks)?;
        Ok(OpenDoor::start((self.name, self.listener), (serve, tls), api.connections().clone(), tasks)?)
    }
}

/// A door that clients come in by.
#[derive(Debug)]
pub struct OpenDoor {
    name: &'static str,
    address: SocketAddr,
    tasks: Tasks,
}

impl OpenDoor {
    /// Serves what comes to a named listener, within the bounds of `connections`.
    ///
    /// # Errors
    /// As the operating system says about the listener's address.
    pub fn start(
        (name, listener): (&'static str, Box<dyn Listener>),
        (serve, tls): (Arc<dyn Serve>, Option<Arc<Tls>>),
        connections: Connections,
        tasks: Tasks,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let accepting = AcceptLoop::new(listener, name, tasks.token(), connections.errors());
        let refusals = Arc::new(Semaphore::new(REFUSALS_MAX));
        let entrance = Entrance { name, serve, tls, connections, tasks: tasks.clone(), refusals };
        tasks.spawn("accept", 0, entrance.take_clients(accepting));
        Ok(Self { name, address, tasks })
    }

    /// Name of the listener.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The address that is listened on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting, lets requests in progress end, and cuts off what is left at the deadline.
    pub fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, bool> {
        self.tasks.shutdown(deadline).boxed()
    }
}

/// What stands between a listener and those who serve its clients.
struct Entrance {
    name: &'static str,
    serve: Arc<dyn Serve>,
    /// What wraps its streams.
    tls: Option<Arc<Tls>>,
    connections: Connections,
    tasks: Tasks,
    refusals: Arc<Semaphore>,
}

impl Entrance {
    async fn take_clients(self, mut accepting: AcceptLoop) {
        while let Some((stream, from)) = accepting.next().await {
            match self.connections.admit(from.ip()) {
                Ok(admission) => self.admit(stream, from, admission),
                Err(why) => self.refuse(stream, from, &why),
            }
        }
    }

    fn admit(&self, stream: BoxStream, from: SocketAddr, admission: Admission) {
        let (serve, tasks, listener) = (self.serve.clone(), self.tasks.clone(), self.name);
        let (tls, stop) = (self.tls.clone(), self.tasks.token());
        self.tasks.spawn("connection", 0, async move {
            // Within the connection's place and task, and before a door reads the first byte.
            let (stream, safety) = match tls {
                None => (stream, Safety::default()),
                Some(tls) => {
                    let accepted = tokio::select! {
                        () = stop.cancelled() => return,
                        accepted = tls.accept(stream, serve.protocol()) => accepted,
                    };
                    match accepted {
                        Ok(Accepted { stream, is_private, user }) => (stream, Safety { is_private, user }),
                        Err(error) => {
                            return tracing::debug!(listener, %from, %error, "TLS handshake failed");
                        }
                    }
                }
            };
            let ended = admission.connection().ended();
            tokio::select! {
                () = serve.serve(Client { stream, from, listener, admission, tasks, safety }) => {}
                () = ended.cancelled() => {
                    tracing::debug!(listener, %from, "closed connection because its credentials expired or were revoked");
                }
            }
        });
    }

    fn refuse(&self, stream: BoxStream, from: SocketAddr, why: &ApiError) {
        tracing::debug!(listener = self.name, %from, error = %format_args!("{why:#}"), "rejected connection");
        let answer = self.serve.refusal(why);
        if answer.is_empty() {
            return;
        }
        let Ok(turn) = self.refusals.clone().try_acquire_owned() else { return };
        self.tasks.spawn("refusal", 0, async move {
            // Whether the client hears it is its own affair.
            let _ = tokio::time::timeout(REFUSAL_WITHIN, tell(stream, answer)).await;
            drop(turn);
        });
    }
}

/// Answers a client's first words, and closes.
async fn tell(mut stream: BoxStream, answer: Bytes) -> io::Result<()> {
    let mut heard = [0; 1024];
    // An answer that comes before the question is none to most clients.
    if stream.read(&mut heard).await? == 0 {
        return Ok(());
    }
    stream.write_all(&answer).await?;
    stream.shutdown().await?;
    // Closing a socket with unread bytes resets it, and the client would lose the answer.
    while stream.read(&mut heard).await? > 0 {}
    Ok(())
}
