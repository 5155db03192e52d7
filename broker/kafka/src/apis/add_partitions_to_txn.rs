//! `AddPartitionsToTxn`: adds partitions to a producer's transaction.

use std::collections::BTreeMap;

use crate::call::{Call, partition_of};
use crate::error::{self, NONE};
use crate::messages::Topic;
use crate::transactional::{OPERATION_NOT_ATTEMPTED, identity, number};

messages! {
    struct Request {
        transactional_id: String = ..;
        producer_id: i64 = ..;
        producer_epoch: i16 = ..;
        topics: Vec<Topic<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<Topic<Partition>> = ..;
    }

    struct Partition {
        partition_index: i32 = ..;
        partition_error_code: i16 = ..;
    }
}

/// First version that supports the `PRODUCER_FENCED` error code.
const KNOWS_FENCED: i16 = 2;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let by = (request.transactional_id, identity(request.producer_id, request.producer_epoch));
    let named = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| partition_of(topic.name.clone(), *index)));
    let joined = call.api.join_transaction(&call.context, by, named.collect()).await;
    let (all, refused) = match joined {
        Ok(refused) if refused.is_empty() => (NONE, BTreeMap::new()),
        Ok(refused) => {
            let refused = refused.into_iter().map(|one| (one.of, error::number(&one.error)));
            (OPERATION_NOT_ATTEMPTED, refused.collect())
        }
        Err(error) => (number(&error, call.version >= KNOWS_FENCED), BTreeMap::new()),
    };
    let results = request.topics.into_iter().map(|Topic { name, partitions }| {
        let result = |partition_index| {
            let refused = refused.get(&partition_of(name.clone(), partition_index)).copied();
            Partition { partition_index, partition_error_code: refused.unwrap_or(all) }
        };
        Topic { partitions: partitions.into_iter().map(result).collect(), name }
    });
    Response { results: results.collect(), ..Default::default() }
}
