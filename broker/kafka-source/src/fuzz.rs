//! Feeds arbitrary bytes to the code that interprets Kafka's responses.

use bytes::Bytes;
use wire::record::{split_batches, validate_batch};

use super::cluster_metadata::convert_metadata;
use super::committed_batches::extract_committed;
use super::requests::{decode_as_every_response, decode_response};
use super::topic_settings::convert_configs;
use kafka_server::apis::fetch::AbortedTransaction;
use kafka_server::apis::{describe_configs, metadata};

/// Interprets `input` as every response and as a fetched log, and asserts that only valid batches result.
/// The first byte selects the versions and the fetch offset.
pub fn fuzz_response(input: &[u8]) {
    let Some((&selector, frame)) = input.split_first() else { return };
    let frame = Bytes::copy_from_slice(frame);
    decode_as_every_response(selector, &frame);
    if let Ok((_, response)) = decode_response::<metadata::Request>(frame.clone(), 12) {
        convert_metadata(response);
    }
    if let Ok((_, response)) = decode_response::<describe_configs::Request>(frame.clone(), 4) {
        for result in &response.results {
            convert_configs(&result.configs);
        }
    }
    let aborted = vec![AbortedTransaction { producer_id: 1, first_offset: 0 }];
    let Ok(committed) = extract_committed(frame, u64::from(selector)..u64::MAX, aborted) else { return };
    let mut previous_end = 0;
    for batch in split_batches(committed.batches.into()) {
        let header = batch.and_then(|(_, batch)| validate_batch(&batch));
        let is_valid = header.as_ref().is_ok_and(|header| {
            let is_in_order = header.base_offset >= previous_end;
            previous_end = header.next_offset().0;
            is_in_order && !header.is_control() && !header.is_transactional()
        });
        assert!(is_valid && previous_end <= committed.next_offset, "{header:?}");
    }
}
