//! The gRPC server: serves HTTP/2 on each client connection, with resource limits. All tasks of a connection
//! run in the broker's task scope, so they end when the broker shuts down.

use std::io::Cursor;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncReadExt as _;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tonic_reflection::server::Builder as Reflection;
use wire::pb;
use wire::pb::admin_server::AdminServer;
use wire::pb::backup_server::BackupServer;
use wire::pb::broker_server::BrokerServer;
use wire::pb::crons_server::CronsServer;
use wire::pb::groups_server::GroupsServer;
use wire::pb::key_batches_server::KeyBatchesServer;
use wire::pb::key_listing_server::KeyListingServer;
use wire::pb::mirror_replication_server::MirrorReplicationServer;
use wire::pb::mirrors_server::MirrorsServer;
use wire::pb::provisioning_server::ProvisioningServer;
use wire::pb::queues_server::QueuesServer;
use wire::pb::schemas_server::SchemasServer;
use wire::pb::scrubs_server::ScrubsServer;
use wire::pb::security_server::SecurityServer;
use wire::pb::transactions_server::TransactionsServer;

use super::config::GrpcConfig;
use super::excess_connection::ExcessConnection;
use super::flow_control_windows::WindowPool;
use super::middleware::{AuthAndLimitsMiddleware, ConnectionAuthContext};
use super::receive_flow_control::UnsettledLeaseRegistry;
use super::shared_service_impl::GrpcService;
use api::{AdmittedClientConnection, Api, ConnectionHandler, FrontendStartError, UnboundFrontend};
use engine::config::LimitsConfig;
use engine::runtime::{HttpExecutor, TaskInterval, TaskScope, memory_limit};

/// Maximum number of concurrent streams per connection. Requests beyond `limits.in_flight_requests` are
/// rejected with a hint; streams beyond this limit wait in the client.
const MAX_CONCURRENT_STREAMS: u32 = 256;
/// Maximum size of a request's headers. OIDC tokens can be as large as 32 KiB.
const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// With these keepalive settings, a dead peer is detected within 30 seconds.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that does not send the HTTP/2 preface within this time is disconnected.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the HTTP/2 preface (24 bytes) plus the header of the first frame (9 bytes).
const PREFACE_BYTES: usize = 33;
/// Interval at which the health service checks whether the broker is ready.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Creates the broker's gRPC frontend, which will listen on the configured address.
pub fn frontend(config: &GrpcConfig, limits: &LimitsConfig) -> UnboundFrontend {
    let max_message_bytes = usize::try_from(limits.message_bytes).unwrap_or(usize::MAX);
    UnboundFrontend::new("grpc", config.addr, move |api, tasks| {
        let services = build_services(api, max_message_bytes, tasks)?;
        Ok(Arc::new(GrpcServer {
            services,
            api: api.clone(),
            windows: WindowPool::new(memory_limit().fraction(8, usize::MAX)),
        }))
    })
    .advertise(&config.advertise)
}

/// Builds the routes of all gRPC services and spawns the task that updates the health service.
fn build_services(
    api: &Api,
    max_message_bytes: usize,
    tasks: &TaskScope,
) -> Result<Routes, FrontendStartError> {
    let service = Arc::new(GrpcService {
        api: api.clone(),
        tasks: tasks.clone(),
        max_message_bytes,
        deliveries: UnsettledLeaseRegistry::default(),
    });
    // A macro is needed because the generated servers have these methods but share no trait for them.
    macro_rules! serve {
        ($server:ident) => {
            $server::from_arc(service.clone())
                .max_decoding_message_size(max_message_bytes)
                .max_encoding_message_size(max_message_bytes)
        };
    }
    let (reporter, health) = tonic_health::server::health_reporter();
    spawn_health_reporter(reporter, api.clone(), tasks);
    let reflection = || {
        Reflection::configure()
            .register_encoded_file_descriptor_set(pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    Ok(Routes::new(serve!(BrokerServer))
        .add_service(serve!(AdminServer))
        // The list of groups is not paginated.
        .add_service(GroupsServer::from_arc(service.clone()).max_decoding_message_size(max_message_bytes))
        .add_service(serve!(KeyBatchesServer))
        .add_service(serve!(KeyListingServer))
        .add_service(serve!(MirrorsServer))
        .add_service(serve!(QueuesServer))
        // ACL listings are not paginated, so this service has no response size limit.
        .add_service(
            ProvisioningServer::from_arc(service.clone()).max_decoding_message_size(max_message_bytes),
        )
        .add_service(SecurityServer::from_arc(service.clone()).max_decoding_message_size(max_message_bytes))
        .add_service(serve!(SchemasServer))
        .add_service(serve!(ScrubsServer))
        .add_service(serve!(CronsServer))
        // A snapshot has the offsets of all groups, which the limits of the metadata bound.
        .add_service(BackupServer::from_arc(service.clone()).max_decoding_message_size(max_message_bytes))
        .add_service(serve!(MirrorReplicationServer))
        // The list of transactional IDs is not paginated.
        .add_service(
            TransactionsServer::from_arc(service.clone()).max_decoding_message_size(max_message_bytes),
        )
        .add_service(health)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .prepare())
}

/// Serves HTTP/2 on each connection.
struct GrpcServer {
    services: Routes,
    api: Api,
    windows: WindowPool,
}

impl ConnectionHandler for GrpcServer {
    fn alpn_protocol(&self) -> &'static str {
        "h2"
    }

    fn administrative_prefix(&self) -> Option<&'static [u8]> {
        Some(b"PRI * HTTP/2")
    }

    fn serve(&self, client: AdmittedClientConnection) -> BoxFuture<'static, ()> {
        serve_connection(self.services.clone(), self.api.clone(), self.windows.clone(), client).boxed()
    }
}

/// Serves requests until the client disconnects. On shutdown, finishes the in-flight requests first.
async fn serve_connection(services: Routes, api: Api, windows: WindowPool, client: AdmittedClientConnection) {
    let AdmittedClientConnection { mut stream, peer_addr: from, admission, tasks, tls_info: safety, .. } =
        client;
    let (stop, mut preface) = (tasks.token(), [0; PREFACE_BYTES]);
    let preface_result = tokio::select! {
        preface_result = tokio::time::timeout(PREFACE_TIMEOUT, stream.read_exact(&mut preface)) => preface_result,
        () = stop.cancelled() => return,
    };
    if !matches!(preface_result, Ok(Ok(_))) {
        // Load balancers and probes only check that the port is open. A client that sent nothing does not
        // count as an error.
        if preface != [0; PREFACE_BYTES] {
            admission.record_error();
        }
        return;
    }
    let (read, write) = tokio::io::split(stream);
    let stream = TokioIo::new(tokio::io::join(Cursor::new(preface).chain(read), write));
    let caller = ConnectionAuthContext {
        api,
        peer_addr: from,
        tls: safety,
        connection: admission.connection().clone(),
    };

    let excess = admission
        .rejection()
        .map(|error| ExcessConnection { rejection: error.clone(), close: Arc::default() });
    let expired = ExcessConnection::expired(excess.clone());
    let service = AuthAndLimitsMiddleware::new(services, &admission, caller, excess);
    let window = windows.take();
    let connection = http2::Builder::new(HttpExecutor::new(tasks, "grpc-call"))
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        // By default, the connection is closed when more than 20 calls are cancelled before the broker accepts them.
        .max_pending_accept_reset_streams(MAX_CONCURRENT_STREAMS as usize)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(window.stream_bytes())
        .initial_connection_window_size(window.connection_bytes())
        .max_frame_size(window.frame_bytes())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .serve_connection(stream, TowerToHyperService::new(service));
    let mut connection = pin!(connection);
    let served = tokio::select! {
        served = connection.as_mut() => served,
        _ = stop.run_until_cancelled(expired) => {
            connection.as_mut().graceful_shutdown();
            connection.as_mut().await
        }
    };
    if let Err(error) = served {
        admission.record_error();
        tracing::debug!(%error, "gRPC connection failed");
    }
}

/// Keeps the `grpc.health.v1` status in sync with `/health/ready?catch_up=false`.
fn spawn_health_reporter(reporter: HealthReporter, api: Api, tasks: &TaskScope) {
    let services = [
        "",
        "altair.v1.Broker",
        "altair.v1.Admin",
        "altair.v1.Crons",
        "altair.v1.Groups",
        "altair.v1.Mirrors",
        "altair.v1.Queues",
        "altair.v1.KeyBatches",
        "altair.v1.KeyListing",
        "altair.v1.Schemas",
        "altair.v1.Scrubs",
        "altair.v1.Security",
        "altair.v1.Backup",
        "altair.v1.Provisioning",
    ];
    let interval = TaskInterval::new(HEALTH_CHECK_INTERVAL).start_now();
    let mut last_reported = None;
    tasks.every("reporting gRPC health", interval, reporter, move |reporter| {
        let ready = api.readiness().is_ok();
        let has_changed = last_reported.replace(ready) != Some(ready);
        Box::pin(async move {
            if has_changed {
                let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
                for service in services {
                    reporter.set_service_status(service, status).await;
                }
            }
            Ok(())
        })
    });
}
