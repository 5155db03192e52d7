//! The `altair.v1.KeyListing` service.

use wire::pb;
use wire::pb::key_listing_server::KeyListing;

use super::broker_service::READ_TIMEOUT;
use super::convert::keys::{key_record_to_proto, list_request_from_proto};
use super::shared_service_impl::calls;

calls! {
    KeyListing, |api, context|

    list_topic_keys(pb::ListTopicKeysRequest as request) -> pb::ListTopicKeysResponse within READ_TIMEOUT {
        let page = api.records.list_keys(&context, list_request_from_proto(request)).await?;
        let keys = page.keys.into_iter().map(key_record_to_proto).collect();
        pb::ListTopicKeysResponse { keys, next: page.next.unwrap_or_default() }
    }
}
