//! Constructs the Kafka frontend for the broker.

use std::net::SocketAddr;
use std::sync::Arc;

use api::{Api, Client, Door, Serve};
use engine::config::LimitsConfig;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::call::Settings;
use crate::complaints::Complaints;
use crate::config::KafkaConfig;
use crate::{apis, connection};

/// Creates a Kafka frontend from a listener name, a bind address and an advertised address.
pub fn door(
    (listener, address, advertise): (&'static str, SocketAddr, &str),
    config: &KafkaConfig,
    limits: &LimitsConfig,
) -> Door {
    let message_max = usize::try_from(limits.message_bytes).unwrap_or(usize::MAX);
    let settings = Arc::new(Settings {
        message_max,
        auto_create: config.auto_create,
        complaints: Complaints::default(),
        apis: apis::known().copied().collect(),
    });
    Door::new(listener, address, move |api, _| Ok(Arc::new(KafkaServer { api: api.clone(), settings })))
        .advertise(advertise)
}

struct KafkaServer {
    api: Api,
    settings: Arc<Settings>,
}

impl Serve for KafkaServer {
    fn serve(&self, client: Client) -> BoxFuture<'static, ()> {
        connection::serve(self.api.clone(), self.settings.clone(), client).boxed()
    }

    fn protocol(&self) -> &'static str {
        "kafka"
    }
}
