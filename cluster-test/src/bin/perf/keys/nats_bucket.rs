//! A NATS KV bucket with three replicas.
//!
//! NATS KV is a client-side convention on top of a JetStream stream. This module configures the stream and
//! sends the requests as the `kv` module of `async-nats` does, and can also read through the stream's leader.

use std::time::Duration;

use anyhow::Result;
use async_nats::header::NATS_EXPECTED_LAST_SUBJECT_SEQUENCE;
use async_nats::jetstream::context::ContextBuilder;
use async_nats::jetstream::stream::{Config, DiscardPolicy, Stream};
use async_nats::{HeaderMap, HeaderValue, jetstream};
use futures::{StreamExt as _, TryStreamExt as _};

use super::nats_cluster::{NatsCluster, NatsFsyncPolicy, stream_config};
use super::workload::{KeyValueStore, VALUE, key_name};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of writes in flight while the bucket is loaded.
const LOAD_CONCURRENCY: usize = 512;
/// NATS can reject a conditional write with this error just after it acknowledged the key's previous write.
const WRITE_IN_FLIGHT: &str = "error code 10164";
/// Maximum number of retries of a write that fails with [`WRITE_IN_FLIGHT`].
const MAX_RETRIES: u32 = 1_000;

pub(super) struct NatsBucket {
    context: jetstream::Context,
    stream: Stream,
    /// If true, any replica responds to a read, possibly with a stale value. This is the default of NATS KV.
    reads_any_replica: bool,
    _servers: NatsCluster,
}

impl NatsBucket {
    /// Starts a cluster and writes the keys. With [`NatsFsyncPolicy::Always`], only the leader serves reads,
    /// which comes closest to Altair's guarantees.
    pub(super) async fn start(sync: NatsFsyncPolicy, keys: u32) -> Result<Self> {
        let servers = NatsCluster::start(sync).await?;
        let context = ContextBuilder::new()
            .timeout(RESPONSE_TIMEOUT)
            .ack_timeout(RESPONSE_TIMEOUT)
            .build(servers.connect().await?);
        let reads_any_replica = sync == NatsFsyncPolicy::Default;
        let config = Config {
            subjects: vec![subject(">")],
            max_messages_per_subject: 1,
            allow_rollup: true,
            deny_delete: true,
            allow_direct: reads_any_replica,
            discard: DiscardPolicy::New,
            ..stream_config("KV_table".to_owned())
        };
        let stream = context.create_stream(config).await?;
        let put = async |number| anyhow::Ok(context.publish(subject(&key_name(number)), VALUE).await?.await?);
        let acks = futures::stream::iter(0..u64::from(keys)).map(put).buffer_unordered(LOAD_CONCURRENCY);
        acks.try_for_each(|_| std::future::ready(Ok(()))).await?;
        Ok(Self { context, stream, reads_any_replica, _servers: servers })
    }
}

fn subject(key: &str) -> String {
    format!("$KV.table.{key}")
}

impl KeyValueStore for NatsBucket {
    async fn get(&self, key: String) -> Result<u64> {
        let subject = subject(&key);
        // A replica may not have the key yet. The leader has it.
        if self.reads_any_replica
            && let Ok(message) = self.stream.direct_get_last_for_subject(&subject).await
        {
            return Ok(message.sequence);
        }
        Ok(self.stream.get_last_raw_message_by_subject(&subject).await?.sequence)
    }

    async fn put_if(&self, key: String, revision: u64) -> Result<u64> {
        let mut headers = HeaderMap::new();
        headers.insert(NATS_EXPECTED_LAST_SUBJECT_SEQUENCE, HeaderValue::from(revision));
        let mut retries = 0;
        loop {
            match self.context.publish_with_headers(subject(&key), headers.clone(), VALUE).await?.await {
                Err(error) if retries < MAX_RETRIES && error.to_string().contains(WRITE_IN_FLIGHT) => {
                    retries += 1
                }
                result => return Ok(result?.sequence),
            }
        }
    }
}
