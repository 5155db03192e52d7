//! Prepares the batches of an atomic produce request, whose items may each be larger than one batch.

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::limits::INFLATED_REQUEST_BYTES_MAX;

use crate::records::Records;
use crate::records::keyed::IdempotencyKey;
use crate::records::produce::CheckedBatches;
use crate::{PlainRecord, ProduceItem, ProducePayload, invalid};

/// Upper bounds on the encoding overhead of a batch and of a record, beyond keys, values and headers.
const AROUND_BATCH: usize = 128;
const AROUND_RECORD: usize = 32;

impl Records {
    /// Validates the items of an atomic request, and splits them by partition and into batches within each
    /// topic's size limit.
    ///
    /// # Errors
    /// The error of the first item that cannot be written.
    pub(crate) fn prepare_all(
        &self,
        items: Vec<ProduceItem>,
        key: Option<&IdempotencyKey>,
    ) -> Result<Vec<CheckedBatches>, ApiError> {
        let (image, mut left) = (self.parts().metadata.image(), INFLATED_REQUEST_BYTES_MAX);
        let mut checked = Vec::new();
        for (at, mut item) in items.into_iter().enumerate() {
            let topic = self.topic(&image, &item.topic)?;
            let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
            let is_keyless = matches!(&item.payload, ProducePayload::Records(records)
                if records.iter().all(|record| record.key.is_none()));
            // Derive the partition from the key, so that a retry reports the partition that the first attempt
            // wrote to.
            item.partition = item.partition.or(key.filter(|_| is_keyless).map(|key| key.partition(count)));
            for (first, piece) in
                cut(item, usize::try_from(topic.config.max_batch_bytes).unwrap_or(usize::MAX))
            {
                for part in self.prepare(&image, (at, piece), None, &mut left) {
                    let part = part.map_err(|refused| {
                        let empty = || invalid("the request contains no records", "send at least one record");
                        refused.result.err().unwrap_or_else(empty)
                    });
                    checked.push(part?.from(first));
                }
            }
        }
        Ok(checked)
    }
}

/// Splits an item into chunks that each fit into one batch. Returns each chunk with the index of its first
/// record.
fn cut(item: ProduceItem, batch_bytes: usize) -> Vec<(usize, ProduceItem)> {
    let ProduceItem { topic, partition, payload: ProducePayload::Records(records) } = item else {
        return vec![(0, item)];
    };
    let mut pieces: Vec<(usize, Vec<PlainRecord>)> = vec![(0, Vec::new())];
    let mut bytes = AROUND_BATCH;
    for (place, record) in records.into_iter().enumerate() {
        let headers = record.headers.iter().map(|(name, value)| name.len() + value.len() + AROUND_RECORD);
        let parts = [&record.key, &record.value].into_iter().flatten().map(Bytes::len);
        let size = AROUND_RECORD + headers.chain(parts).sum::<usize>();
        if bytes + size > batch_bytes && bytes > AROUND_BATCH {
            pieces.push((place, Vec::new()));
            bytes = AROUND_BATCH;
        }
        bytes += size;
        if let Some((_, piece)) = pieces.last_mut() {
            piece.push(record);
        }
    }
    let pieces = pieces.into_iter().map(|(first, records)| {
        let payload = ProducePayload::Records(records);
        (first, ProduceItem { topic: topic.clone(), partition, payload })
    });
    pieces.collect()
}
