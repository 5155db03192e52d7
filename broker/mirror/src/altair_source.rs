//! [`AltairSource`], which reads another Altair cluster through the SDK.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{fmt, io};

use client::{ByteStream, Client, ClientConfig, ClientError, Connect, Login, PinnedBroker, RetryConfig, Tls};
use engine::metadata::topic::setting_table::find_setting;
use engine::runtime::{Env, Net};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all, try_join};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::pb;
use wire::pb::partition_offset_query::At;

use crate::source::{
    FetchPosition, FetchedPartition, GroupOffsetQuery, Source, SourceConfig, SourceCredentials, SourceFetch,
    SourceGroup, SourceGroupOffset, SourceMetadata, SourceResult, SourceTopic, SourceTopicSettings,
    explain_tls_alert,
};

/// Long enough for a TLS handshake between continents.
const CONNECT_TIMEOUT_MS: u32 = 3_000;
/// One response has the committed offsets of all groups, each with the name of its topic.
const MAX_RESPONSE_BYTES: u32 = 1 << 30;

/// An Altair cluster as the source of one mirror.
pub(crate) struct AltairSource {
    pub(crate) client: Client,
    patterns: Vec<String>,
    /// The highest schema ID that a fetch response has reported.
    last_schema_id: AtomicU32,
    /// The TLS transport and the bootstrap addresses, if the mirror has a client certificate.
    certificate_probe: Option<(Arc<dyn Connect>, Vec<String>)>,
}

impl AltairSource {
    /// Creates a client for the topics that match `patterns`, without connecting.
    pub(crate) fn open(config: &SourceConfig, patterns: Vec<String>, env: &Env) -> Result<Self, ApiError> {
        let clock = env.clock.clone();
        let mut client = ClientConfig {
            client_id: api::MIRROR_CLIENT_ID.to_owned(),
            connect_timeout_ms: CONNECT_TIMEOUT_MS,
            // The mirror limits each of its calls by itself.
            request_timeout_ms: u32::try_from(crate::fetch_size::SLOW_FETCH_TIMEOUT.as_millis())
                .unwrap_or(u32::MAX),
            message_bytes_max: MAX_RESPONSE_BYTES,
            // The mirror retries by itself, and reports the error in the meantime.
            retry: RetryConfig { retries: 2, ..RetryConfig::default() },
            random_seed: Some(env.random.u64()),
            connect: Arc::new(InjectedNetwork(env.net.clone())),
            clock: client::Clock::from_fn(move || clock.now_ms()),
            ..ClientConfig::new(config.addresses.clone())
        };
        if config.tls {
            let tls = config.ca_pem.clone().map_or_else(Tls::from_system_roots, Tls::from_ca_pem);
            client = client.tls(match config.certificate.clone() {
                Some(certificate) => tls.with_client_cert(certificate.chain.0, certificate.key.0),
                None => tls,
            });
        }
        let certificate_probe =
            config.certificate.is_some().then(|| (client.connect.clone(), config.addresses.clone()));
        let client = match &config.credentials {
            Some(SourceCredentials::Password { user, password, .. }) => {
                client.login(Login::password(user, password))
            }
            Some(SourceCredentials::Token(token)) => client.login(Login::token(token)),
            None => client,
        };
        let client = Client::start(client).map_err(ClientError::into_api)?;
        Ok(Self { client, patterns, last_schema_id: AtomicU32::new(0), certificate_probe })
    }

    /// Replaces the text of `error` if the source rejects the client certificate. In TLS 1.3, the alert arrives
    /// after the client's handshake, and HTTP/2 reports only a lost connection.
    async fn explain_failure(&self, error: ApiError) -> ApiError {
        let Some((transport, addresses)) = &self.certificate_probe else { return error };
        let mut probes = Vec::new();
        for address in addresses {
            let first_byte = async move { transport.connect(address).await?.read_u8().await };
            probes.push(timeout(Duration::from_millis(CONNECT_TIMEOUT_MS.into()), first_byte));
        }
        for (result, address) in join_all(probes).await.into_iter().zip(addresses) {
            if let Ok(Err(cause)) = result
                && cause.kind() == io::ErrorKind::InvalidData
            {
                let message = format!("the TLS handshake with {address} failed: {cause}");
                return explain_tls_alert(ApiError::new(error.code, message), true);
            }
        }
        error
    }

    /// Lists the mirror's topics with their origins.
    pub(crate) async fn describe(
        &self,
        with_copied_ends: bool,
    ) -> Result<pb::DescribeSourceResponse, ApiError> {
        let request = pb::DescribeSourceRequest { patterns: self.patterns.clone(), with_copied_ends };
        let admin = self.client.mirrors();
        let mut described = match admin.describe_source(request).boxed().await {
            Ok(described) => described,
            Err(error) => return Err(self.explain_failure(error.into_api()).boxed().await),
        };
        if described.topics.iter().any(|info| info.sealed.is_none()) {
            let listed = admin.list_read_only_topics(pb::ListReadOnlyTopicsRequest {}).boxed().await;
            let mut sealed = listed.map_err(ClientError::into_api)?.topics;
            sealed.retain(|topic| topic.state == api::TopicRole::Sealed.name());
            for info in &mut described.topics {
                info.sealed =
                    info.topic.as_ref().map(|topic| sealed.iter().any(|other| other.topic == topic.name));
            }
        }
        Ok(described)
    }

    /// Fails if `address` belongs to another cluster than `cluster_id`, or does not respond like a broker.
    pub(crate) async fn verify_address(&self, address: &str, cluster_id: &str) -> Result<(), ApiError> {
        let broker = self.client.pinned(address);
        // An empty list would request all topics, and no topic can have this name.
        let response = broker.metadata(pb::GetMetadataRequest { topics: vec![".".to_owned()] }).boxed().await;
        let is_foreign = match response.map_err(ClientError::into_api) {
            Ok(metadata) => metadata.cluster_id != cluster_id,
            Err(error) => match error.code {
                ErrorCode::LoginRequired => api::is_from_other_cluster(&error, cluster_id),
                // A broker that is down or starting must not prevent the update.
                ErrorCode::ConnectionFailed | ErrorCode::NotReady => false,
                _ => {
                    let message = format!("cannot verify that {address} belongs to the source cluster");
                    return Err(ApiError::new(ErrorCode::MirrorSource, message).reason(format!("{error:#}")));
                }
            },
        };
        if is_foreign {
            let message = format!("the address {address} belongs to another cluster, not to {cluster_id:?}");
            return Err(ApiError::new(ErrorCode::MirrorSource, message));
        }
        Ok(())
    }

    /// No record that was fetched so far has a higher schema ID than this one.
    pub(crate) fn last_schema_id(&self) -> u32 {
        self.last_schema_id.load(Ordering::Acquire)
    }
}

impl Source for AltairSource {
    fn metadata(&self) -> SourceResult<'_, SourceMetadata> {
        Box::pin(async move {
            let pb::DescribeSourceResponse { cluster_id, brokers, topics, .. } = self.describe(false).await?;
            let addresses: BTreeMap<u32, String> =
                brokers.into_iter().map(|broker| (broker.id, broker.grpc_address)).collect_map();
            let topics = topics.into_iter().filter_map(|listed| listed.topic).map(|topic| {
                let leaders =
                    topic.partitions.iter().map(|partition| addresses.get(&partition.leader?).cloned());
                (topic.name, SourceTopic { id: topic.topic_id, leaders: leaders.collect() })
            });
            Ok(SourceMetadata { cluster_id, topics: topics.collect_map() })
        })
    }

    fn topic_settings<'a>(&'a self, topics: &'a [String]) -> SourceResult<'a, Vec<SourceTopicSettings>> {
        Box::pin(async move {
            let request = pb::DescribeTopicsRequest { names: topics.to_vec() };
            let described =
                self.client.admin().describe_topics(request).await.map_err(ClientError::into_api)?;
            let settings = described.topics.into_iter().map(copied_settings);
            settings.collect()
        })
    }

    fn fetch<'a>(
        &'a self,
        broker: &'a str,
        request: SourceFetch,
    ) -> SourceResult<'a, Vec<Result<FetchedPartition, ApiError>>> {
        Box::pin(async move {
            let partitions = request.partitions.iter().map(|position| pb::PartitionFetch {
                topic: position.partition.topic.clone(),
                partition: position.partition.partition.0,
                offset: position.offset,
                max_bytes: request.partition_max_bytes,
                leader_epoch: 0,
            });
            let fetch = pb::FetchRequest {
                partitions: partitions.collect(),
                max_bytes: request.max_bytes,
                max_wait_ms: u32::try_from(request.max_wait.as_millis()).unwrap_or(u32::MAX),
                ..Default::default()
            };
            let broker = self.client.pinned(broker);
            let response = broker.fetch_for_mirror(fetch).await.map_err(ClientError::into_api)?;
            self.last_schema_id.fetch_max(response.last_schema_id, Ordering::AcqRel);
            let mut results = Vec::new();
            for (position, fetched) in request.partitions.iter().zip(response.partitions) {
                results.push(partition_from_proto(&broker, position, fetched));
            }
            Ok(join_all(results).await)
        })
    }

    fn check_visibility<'a>(
        &'a self,
        excluded_groups: &'a BTreeSet<String>,
        with_schemas: bool,
    ) -> SourceResult<'a, ()> {
        Box::pin(async move {
            let mut request = pb::FindHiddenResourcesRequest::default();
            request.topics = self.patterns.clone();
            request.excluded_groups = excluded_groups.iter().cloned().collect();
            let hidden =
                self.client.security().find_hidden_resources(request).await.map_err(ClientError::into_api)?;
            let kinds = [
                (hidden.groups, "consumer groups (grant describe on them, or exclude them)"),
                (hidden.queues, "queues (grant describe on their groups, or exclude them)"),
                (hidden.subjects && with_schemas, "schema subjects (grant read on them)"),
            ];
            let kinds: Vec<_> =
                kinds.into_iter().filter_map(|(is_hidden, kind)| is_hidden.then_some(kind)).collect();
            if kinds.is_empty() {
                return Ok(());
            }
            let message = format!(
                "cannot copy what the source cluster's ACLs hide from the mirror's user: some {}",
                kinds.join(" and ")
            );
            Err(ApiError::new(ErrorCode::Denied, message))
        })
    }

    fn group_offsets<'a>(&'a self, query: &'a GroupOffsetQuery) -> SourceResult<'a, Vec<SourceGroup>> {
        Box::pin(async move {
            let request = pb::SnapshotTransactionsRequest { topics: query.topics.keys().cloned().collect() };
            let snapshot =
                self.client.transactions().snapshot(request).await.map_err(ClientError::into_api)?;
            let groups =
                snapshot.groups.into_iter().filter(|group| !query.excluded.contains(&group.group_id));
            Ok(groups.map(group_from_proto).collect())
        })
    }
}

async fn partition_from_proto(
    broker: &PinnedBroker,
    position: &FetchPosition,
    response: pb::MirrorFetchedPartition,
) -> Result<FetchedPartition, ApiError> {
    let fetched = response.fetched.unwrap_or_default();
    let error = fetched.error.map(ApiError::from);
    if let Some(error) = error.clone().filter(|error| error.code != ErrorCode::OffsetOutOfRange) {
        return Err(error);
    }
    if fetched.topic_id != position.topic_id {
        let message = format!(
            "topic {:?} has a different topic ID in the source cluster than the mirror expects",
            position.partition.topic
        );
        return Err(ApiError::new(ErrorCode::UnknownTopic, message));
    }
    if error.is_some() {
        let list = |at| list_offset(broker, &position.partition, at).boxed();
        let (log_start, end_offset) = try_join(list(At::Earliest(true)), list(At::Latest(true))).await?;
        return Ok(FetchedPartition {
            next_offset: position.offset,
            log_start,
            end_offset,
            ..Default::default()
        });
    }
    let next_offset = fetched.next_offset.unwrap_or(position.offset);
    // A fetch from below the log start succeeds only if it misses no record, as when a gap was removed.
    let max_log_start = if next_offset > position.offset { position.offset } else { u64::MAX };
    Ok(FetchedPartition {
        batches: fetched.batches,
        next_offset,
        log_start: fetched.log_start_offset.min(max_log_start),
        // A former leader can lag behind. Only an out-of-range error proves that the log is shorter.
        end_offset: response.end_offset.max(position.offset),
        leader_epoch: fetched.leader_epoch.into(),
        tombstone_horizon: Some(response.tombstones_offset),
        has_compacted_gap: false,
    })
}

async fn list_offset(broker: &PinnedBroker, partition: &TopicPartition, at: At) -> Result<u64, ApiError> {
    let query = pb::PartitionOffsetQuery {
        topic: partition.topic.clone(),
        partition: partition.partition.0,
        at: Some(at),
    };
    let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable: true };
    let found = broker.list_offsets(request).await.map_err(ClientError::into_api)?.partitions.pop();
    let found = found.ok_or_else(|| {
        ApiError::new(ErrorCode::Internal, "the source cluster's response omits the partition")
    })?;
    found.error.map_or(Ok(found.offset), |error| Err(error.into()))
}

fn group_from_proto(group: pb::GroupSnapshot) -> SourceGroup {
    let offsets = group.offsets.into_iter().filter_map(|committed| {
        let partition =
            TopicPartition { topic: committed.topic, partition: PartitionIndex(committed.partition) };
        Some(SourceGroupOffset { partition, offset: committed.offset?, metadata: committed.metadata })
    });
    SourceGroup { group_id: group.group_id, offsets: offsets.collect() }
}

/// Lets the SDK connect through the broker's injected network.
struct InjectedNetwork(Arc<dyn Net>);

impl fmt::Debug for InjectedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InjectedNetwork")
    }
}

impl Connect for InjectedNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let (net, address) = (self.0.clone(), address.to_owned());
        Box::pin(async move {
            let stream = net.connect(&address, Duration::from_millis(CONNECT_TIMEOUT_MS.into())).await?;
            Ok(Box::new(stream) as Box<dyn ByteStream>)
        })
    }
}

/// Skips the settings of a newer source that this build does not know, unless they were set on the topic.
fn copied_settings(topic: pb::TopicInfo) -> Result<SourceTopicSettings, ApiError> {
    let pb::TopicInfo { error, config: mut settings, overridden, labels, .. } = topic;
    if let Some(error) = error {
        return Err(error.into());
    }
    settings.retain(|key, _| find_setting(key).is_some() || overridden.contains(key));
    Ok(SourceTopicSettings { settings, labels, unsupported: Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_setting_is_skipped_unless_it_was_set() {
        let config = ["retention_ms", "set", "unset"].map(|key| (key.to_owned(), "1".to_owned())).into();
        let topic = pb::TopicInfo { config, overridden: vec!["set".to_owned()], ..Default::default() };
        let keys: Vec<String> = copied_settings(topic).unwrap().settings.into_keys().collect();
        assert_eq!(keys, ["retention_ms", "set"]);
    }
}
