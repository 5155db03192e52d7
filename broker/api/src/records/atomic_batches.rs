//! Prepares the batches of an atomic produce request, whose items may each be larger than one batch.

use bytes::Bytes;
use wire::api_error::ApiError;

use crate::records::RecordsLayer;
use crate::records::batch_preparation::ValidatedBatches;
use crate::records::idempotency::IdempotencyKey;
use crate::records::validate_batches::RequestBudget;
use crate::{ProduceItem, ProducePayload, UnencodedRecord, invalid};

/// Upper bounds on the encoding overhead of a batch and of a record, beyond keys, values and headers.
const BATCH_OVERHEAD_BYTES: usize = 128;
const RECORD_OVERHEAD_BYTES: usize = 32;

impl RecordsLayer {
    /// Validates the items of an atomic request, and splits them by partition and into batches within each
    /// topic's size limit.
    ///
    /// # Errors
    /// The error of the first item that cannot be written.
    pub(crate) fn prepare_atomic_items(
        &self,
        items: Vec<ProduceItem>,
        key: Option<&IdempotencyKey>,
    ) -> Result<Vec<ValidatedBatches>, ApiError> {
        let (image, mut budget) = (self.access.deps().metadata.image(), RequestBudget::default());
        let mut validated = Vec::new();
        for (item_index, mut item) in items.into_iter().enumerate() {
            let topic = self.routing.topic(&image, &item.topic)?;
            if let ProducePayload::Records(records) = &item.payload {
                self.validate_schemas(&item.topic, records, budget.deadline).map_err(|error| {
                    match item.partition {
                        Some(partition) => error.reason(format!(
                            "the record index counts only the records for partition {partition}"
                        )),
                        None => error,
                    }
                })?;
            }
            let partition_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
            let is_keyless = matches!(&item.payload, ProducePayload::Records(records)
                if records.iter().all(|record| record.key.is_none()));
            // Derive the partition from the key, so that a retry reports the partition that the first attempt
            // wrote to.
            item.partition =
                item.partition.or(key.filter(|_| is_keyless).map(|key| key.partition(partition_count)));
            for (first_index, chunk) in
                split_item(item, usize::try_from(topic.config.max_batch_bytes).unwrap_or(usize::MAX))
            {
                for batches in self.prepare_item(&image, (item_index, chunk), None, &mut budget) {
                    let batches = batches.map_err(|rejected| {
                        let empty_error =
                            || invalid("the request contains no records", "send at least one record");
                        rejected.result.err().unwrap_or_else(empty_error)
                    });
                    validated.push(batches?.with_index_offset(first_index));
                }
            }
        }
        Ok(validated)
    }
}

/// Splits an item into chunks that each fit into one batch. Returns each chunk with the index of its first
/// record.
fn split_item(item: ProduceItem, max_batch_bytes: usize) -> Vec<(usize, ProduceItem)> {
    let ProduceItem { topic, partition, payload: ProducePayload::Records(records) } = item else {
        return vec![(0, item)];
    };
    let mut chunks: Vec<(usize, Vec<UnencodedRecord>)> = vec![(0, Vec::new())];
    let mut bytes = BATCH_OVERHEAD_BYTES;
    for (index, record) in records.into_iter().enumerate() {
        let headers =
            record.headers.iter().map(|(name, value)| name.len() + value.len() + RECORD_OVERHEAD_BYTES);
        let key_and_value = [&record.key, &record.value].into_iter().flatten().map(Bytes::len);
        let size = RECORD_OVERHEAD_BYTES + headers.chain(key_and_value).sum::<usize>();
        if bytes + size > max_batch_bytes && bytes > BATCH_OVERHEAD_BYTES {
            chunks.push((index, Vec::new()));
            bytes = BATCH_OVERHEAD_BYTES;
        }
        bytes += size;
        if let Some((_, chunk)) = chunks.last_mut() {
            chunk.push(record);
        }
    }
    let chunks = chunks.into_iter().map(|(first_index, records)| {
        let payload = ProducePayload::Records(records);
        (first_index, ProduceItem { topic: topic.clone(), partition, payload })
    });
    chunks.collect()
}
