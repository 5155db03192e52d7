//! Constructs the [`Api`] and dispatches RPCs from other brokers.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use engine::raft::{Hello, PeerService};
use futures::future::BoxFuture;

use crate::access::{Access, ApiParts};
use crate::cluster::explain::{Snapshot, Told};
use crate::cluster::health::{History, Recent};
use crate::cluster::hour::Hour;
use crate::cluster::traffic::Recorder;
use crate::cluster::{Api, Core, messages};
use crate::groups::ConsumerGroups;
use crate::queues::Queues;
use crate::records::Records;
use crate::routes::Routes;
use crate::routes::relay::{SERVICE, UNKNOWN_QUESTION};
use crate::{groups, queues, records};

/// Handles RPCs from other brokers. Holds a weak reference, because the `Api` owns the peer service that owns
/// this handler.
struct Answers(Weak<Core>);

impl Api {
    /// Builds all API layers and registers the handler for RPCs from other brokers.
    pub fn new(parts: ApiParts) -> Self {
        let records = Records::new(Routes::new(Access::new(parts)));
        let api = Self(Arc::new(Core {
            queues: Queues::new(ConsumerGroups::new(records)),
            traffic: Recorder::default(),
            hour: Hour::default(),
            snapshot: Snapshot::default(),
            told: Told::default(),
            recent: Recent::default(),
            history: History::default(),
            process: OnceLock::new(),
        }));
        let answers = Arc::new(Answers(Arc::downgrade(&api.0)));
        api.parts().groups.peers().serve(SERVICE, answers);
        api
    }
}

impl PeerService for Answers {
    fn handle(&self, _from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let api = self.0.upgrade().map(Api);
        Box::pin(async move {
            let Some(api) = api else { return Err("the broker is stopping".to_owned()) };
            answer(&api, body).await
        })
    }
}

/// Dispatches an RPC to the layer that handles it. The first byte of `body` is the RPC kind.
async fn answer(api: &Api, mut body: Bytes) -> Result<Bytes, String> {
    if body.is_empty() {
        return Err("the request is empty".to_owned());
    }
    let question = body.split_to(1)[0];
    match question {
        groups::messages::BOUNDS => return groups::messages::answer(api, body).await,
        queues::messages::RECEIVE..=queues::messages::MARK => {
            return queues::messages::answer(api, question, body).await;
        }
        _ => {}
    }
    if let Some(answer) = records::messages::answer(api, question, body.clone()).await {
        return answer;
    }
    messages::answer(api, question, body).await.unwrap_or_else(|| Err(UNKNOWN_QUESTION.to_owned()))
}
