//! The broker's configuration: its keys, their defaults and ranges, and the source of each value.
//!
//! Flags override the environment, which overrides the file. Each crate defines its own section, and this
//! module combines them. It uses neither the clock nor the network, and reads only the configuration file and
//! files that the settings refer to.

mod advertised;
mod encryption_section;
mod error;
mod layered_builder;
mod listeners;
mod load;
mod reference_generator;
mod remote_store;
mod sso_section;
mod telemetry;
mod validate;

pub use advertised::AdvertisedAddresses;
pub use encryption_section::EncryptionConfig;
pub use engine::config::{
    ClusterConfig, EngineConfig, GroupsConfig, InitialAdminConfig, InterBrokerConfig, LimitsConfig,
    NodeConfig, OidcConfig, RemoteStorageConfig, ReplicationConfig, SecurityConfig, StorageConfig,
    StorageMode, TlsConfig, TopicDefaultsConfig,
};
pub use error::{ConfigError, ConfigOrigin, ConfigProblem};
pub use grpc_server::GrpcConfig;
pub use http_server::HttpConfig;
pub use kafka_server::KafkaConfig;
pub use listeners::ListenerSettings;
pub use load::{ConfigLoadInputs, LoadedConfig, SettingWithOrigin, load};
pub use push::PushConfig;
pub use reference_generator::render_reference;
pub use remote_store::open_remote_store;
use settings::{ConfigKeyInfo, ConfigSection};
pub use sso_section::SsoConfig;
pub use telemetry::{LogFormat, TelemetryConfig};

/// The complete configuration of a broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerConfig {
    /// This broker's identity.
    pub node: NodeConfig,
    /// Cluster discovery and membership.
    pub cluster: ClusterConfig,
    /// The gRPC listener for clients and tools.
    pub grpc: GrpcConfig,
    /// The HTTP listener for health checks, metrics and REST.
    pub http: HttpConfig,
    /// The listener for Kafka clients.
    pub kafka: KafkaConfig,
    /// Broker-to-broker communication.
    pub peer: InterBrokerConfig,
    /// Where and how records are stored.
    pub storage: StorageConfig,
    /// Remote storage for tiered topics.
    pub remote_storage: RemoteStorageConfig,
    /// Encryption at rest.
    pub encryption: EncryptionConfig,
    /// Default settings for topics.
    pub topics: TopicDefaultsConfig,
    /// Replication, including when a replica counts as in sync.
    pub replica: ReplicationConfig,
    /// Consumer groups.
    pub groups: GroupsConfig,
    /// Webhook delivery.
    pub push: PushConfig,
    /// Limits on client requests and resource use.
    pub limits: LimitsConfig,
    /// TLS encryption.
    pub tls: TlsConfig,
    /// Authentication and authorization.
    pub security: SecurityConfig,
    /// The initial admin user.
    pub admin: InitialAdminConfig,
    /// Authentication with OpenID Connect tokens.
    pub oidc: OidcConfig,
    /// Single sign-on for the console.
    pub sso: SsoConfig,
    /// Logging and tracing.
    pub telemetry: TelemetryConfig,
}

impl BrokerConfig {
    /// Returns the sections in the order in which they are documented.
    fn sections(&mut self) -> Vec<&mut dyn ConfigSection> {
        vec![
            &mut self.node,
            &mut self.cluster,
            &mut self.grpc,
            &mut self.http,
            &mut self.kafka,
            &mut self.peer,
            &mut self.storage,
            &mut self.remote_storage,
            &mut self.encryption,
            &mut self.topics,
            &mut self.replica,
            &mut self.groups,
            &mut self.push,
            &mut self.limits,
            &mut self.tls,
            &mut self.security,
            &mut self.admin,
            &mut self.oidc,
            &mut self.sso,
            &mut self.telemetry,
        ]
    }

    /// Returns all keys with their current values.
    fn keys(&self) -> Vec<ConfigKeyInfo> {
        self.clone().sections().iter().flat_map(|section| section.keys()).collect()
    }

    /// Returns the sections that the engine uses.
    pub fn engine(&self) -> EngineConfig {
        let Self { node, cluster, peer, storage, topics, replica, groups, limits, .. } = self.clone();
        let Self { security, admin, oidc, remote_storage, .. } = self.clone();
        EngineConfig {
            node,
            cluster,
            peer,
            storage,
            remote_storage,
            topics,
            replica,
            groups,
            limits,
            security,
            admin,
            oidc,
        }
    }
}

#[cfg(test)]
mod tests;
