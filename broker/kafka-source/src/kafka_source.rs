//! [`KafkaSource`], which implements the mirror's [`Source`] with Kafka requests.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::runtime::Env;
use futures::FutureExt as _;
use mirror::{
    FetchedPartition, GroupOffsetQuery, Source, SourceConfig, SourceFetch, SourceGroup, SourceMetadata,
    SourceResult, SourceTopicSettings,
};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use super::cluster_metadata::{LeaderEpochs, broker_addresses, convert_metadata};
use super::connection_pool::ConnectionPool;
use super::connector::KafkaConnector;
use super::group_offsets::{OFFSETS_TOPIC, check_groups_visible, read_group_offsets};
use super::partition_fetch::{FencedPosition, fetch_partitions};
use super::requests::{ClientRequest, check_error_code};
use super::topic_settings::convert_configs;
use kafka_server::apis::describe_configs::{self, DescribeConfigsResource, TOPIC};
use kafka_server::apis::metadata::{self, RequestTopic};
use kafka_server::error_code_mapping::UNKNOWN_TOPIC_OR_PARTITION;

const TOPICS_PER_CONFIG_REQUEST: usize = 500;
/// Maximum number of discovered brokers that are tried in addition to the bootstrap addresses.
const DISCOVERED_BROKERS_MAX: usize = 1_000;

/// Creates a mirror source that reads a Kafka cluster. Does not connect to it.
///
/// # Errors
/// `InvalidRequest` if the CA certificates or the SASL mechanism are invalid.
pub fn open_source(config: &SourceConfig, env: &Env) -> Result<Arc<dyn Source>, ApiError> {
    let known = KnownCluster { addresses: config.addresses.clone(), ..Default::default() };
    Ok(Arc::new(KafkaSource {
        pool: ConnectionPool::new(KafkaConnector::new(config, env)?),
        bootstrap: config.addresses.clone(),
        known: Mutex::new(known),
    }))
}

struct KafkaSource {
    pool: ConnectionPool,
    bootstrap: Vec<String>,
    known: Mutex<KnownCluster>,
}

/// The information that is kept from the latest metadata.
#[derive(Default)]
struct KnownCluster {
    /// The bootstrap addresses, followed by those of the other brokers.
    addresses: Vec<String>,
    /// The index of the address to try first.
    preferred: usize,
    leader_epochs: LeaderEpochs,
}

impl KafkaSource {
    fn lock_known(&self) -> MutexGuard<'_, KnownCluster> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request that every broker can handle. Stays with one broker while it responds, because another
    /// broker's metadata may be older, so that a new topic would appear to be deleted.
    async fn call_any<Q: ClientRequest>(&self, request: &Q) -> Result<Q::Response, ApiError> {
        let (addresses, preferred) = {
            let known = self.lock_known();
            (known.addresses.clone(), known.preferred)
        };
        let mut first_error = None;
        for index in (0..addresses.len()).map(|step| (preferred + step) % addresses.len()) {
            let skip = SkipUnresponsiveBroker { source: self, index, has_responded: false };
            match self.pool.call(&addresses[index], request).await {
                Err(error) if error.retriable() => first_error = first_error.or(Some(error)),
                result => return skip.keep(result),
            }
        }
        Err(first_error
            .unwrap_or_else(|| ApiError::new(ErrorCode::InvalidRequest, "the source has no address")))
    }

    async fn request_metadata(&self, topic: Option<&str>) -> Result<metadata::Response, ApiError> {
        let topics =
            topic.map(|name| vec![RequestTopic { name: Some(name.to_owned()), ..Default::default() }]);
        let request = metadata::Request { topics, allow_auto_topic_creation: false, ..Default::default() };
        let response = self.call_any(&request).await?;
        if response.brokers.is_empty() {
            // A broker that is still starting lists no topics either, which must not count as their deletion.
            return Err(ApiError::new(ErrorCode::Unavailable, "the Kafka cluster reports no live brokers"));
        }
        Ok(response)
    }

    async fn refresh_metadata(&self) -> Result<SourceMetadata, ApiError> {
        let response = self.request_metadata(None).await?;
        let discovered =
            broker_addresses(&response).into_values().filter(|address| !self.bootstrap.contains(address));
        let addresses: Vec<String> =
            self.bootstrap.iter().cloned().chain(discovered.take(DISCOVERED_BROKERS_MAX)).collect();
        self.pool.retain(&addresses);
        let (converted, leader_epochs) = convert_metadata(response);
        let mut known = self.lock_known();
        (known.addresses, known.leader_epochs) = (addresses, leader_epochs);
        Ok(converted)
    }

    async fn describe_topics(&self, topics: &[String]) -> Result<Vec<SourceTopicSettings>, ApiError> {
        let mut settings = Vec::with_capacity(topics.len());
        for chunk in topics.chunks(TOPICS_PER_CONFIG_REQUEST) {
            let resources = chunk.iter().map(|topic| DescribeConfigsResource {
                resource_type: TOPIC,
                resource_name: topic.clone(),
                configuration_keys: None,
            });
            let request = describe_configs::Request { resources: resources.collect(), ..Default::default() };
            let response = self.call_any(&request).await?;
            let results = response.results.iter().map(|result| (&result.resource_name, result)).collect_map();
            for topic in chunk {
                let action = || format!("read the configs of topic {topic:?}");
                let result = results.get(topic).ok_or_else(|| {
                    ApiError::new(ErrorCode::Unavailable, format!("failed to {} in Kafka", action()))
                })?;
                if result.error_code == UNKNOWN_TOPIC_OR_PARTITION {
                    return Err(ApiError::new(
                        ErrorCode::UnknownTopic,
                        format!("topic {topic:?} does not exist in Kafka"),
                    ));
                }
                check_error_code(result.error_code, action)?;
                settings.push(convert_configs(&result.configs));
            }
        }
        Ok(settings)
    }
}

/// Makes the next call start with another broker if this one fails or the call is cancelled.
struct SkipUnresponsiveBroker<'a> {
    source: &'a KafkaSource,
    index: usize,
    has_responded: bool,
}

impl SkipUnresponsiveBroker<'_> {
    fn keep<T>(mut self, result: Result<T, ApiError>) -> Result<T, ApiError> {
        self.has_responded = result.is_ok();
        result
    }
}

impl Drop for SkipUnresponsiveBroker<'_> {
    fn drop(&mut self) {
        self.source.lock_known().preferred = self.index + usize::from(!self.has_responded);
    }
}

impl Source for KafkaSource {
    fn metadata(&self) -> SourceResult<'_, SourceMetadata> {
        self.refresh_metadata().boxed()
    }

    fn topic_settings<'a>(&'a self, topics: &'a [String]) -> SourceResult<'a, Vec<SourceTopicSettings>> {
        self.describe_topics(topics).boxed()
    }

    fn fetch<'a>(
        &'a self,
        broker: &'a str,
        request: SourceFetch,
    ) -> SourceResult<'a, Vec<Result<FetchedPartition, ApiError>>> {
        async move {
            let mut positions = Vec::with_capacity(request.partitions.len());
            for position in &request.partitions {
                let leader_epoch = self.lock_known().leader_epochs.get(&position.partition);
                positions.push(FencedPosition { position, leader_epoch });
            }
            fetch_partitions(&self.pool, broker, &request, &positions).await
        }
        .boxed()
    }

    fn check_visibility<'a>(&'a self, _: &'a BTreeSet<String>, _: bool) -> SourceResult<'a, ()> {
        async move {
            let cluster = self.request_metadata(Some(OFFSETS_TOPIC)).await?;
            let broker = broker_addresses(&cluster).into_values().next().unwrap_or_default();
            check_groups_visible(&self.pool, &broker).await
        }
        .boxed()
    }

    fn group_offsets<'a>(&'a self, query: &'a GroupOffsetQuery) -> SourceResult<'a, Vec<SourceGroup>> {
        async move {
            let cluster = self.request_metadata(Some(OFFSETS_TOPIC)).await?;
            read_group_offsets(&self.pool, &cluster, query).await
        }
        .boxed()
    }
}
