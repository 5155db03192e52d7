//! Copies the chunks of one partition into the target cluster.
//!
//! **Invariant:** a transactional record is restored only if the description or a marker shows that it was committed.

use std::collections::BTreeMap;

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::ids::ProducerId;
use wire::record::{Marker, read_marker, split_batches};

use super::partition_plan::{PartitionPlan, PlannedRange};
use super::source_cluster::{ObjectOrProblem, SourceCluster};
use crate::batch_editing::fillers;
use crate::excluded_batches::ExcludedBatches;
use crate::partition_client::PartitionClient;
use crate::progress_counters::CopyProgress;
use crate::restore_partition::{RestoredBatchWriter, batches_to_restore};

/// Resumes at the target's end offset. Fillers take the place of everything that is not restored.
pub(super) async fn copy_partition(
    source: &SourceCluster<'_>,
    plan: &PartitionPlan,
    mut partition: PartitionClient,
    producer: ProducerId,
    progress: &CopyProgress,
) -> Result<(), ApiError> {
    let exclusions = find_uncommitted(source, plan).await?;
    let (mut writer, mut position) =
        RestoredBatchWriter::resume(&mut partition, plan.offsets.clone(), producer, progress).await?;
    for range in &plan.ranges {
        let (mut next, end, mut batches) = (position, range.offsets.end, Vec::new());
        if end <= position {
            continue;
        }
        let content = download(source, plan, range).await?;
        // The plan has reported its own problems.
        if let (Ok(_), Err(problem)) = (&range.chunk, &content) {
            plan.report_loss(source, &(position..end), problem)?;
        }
        for batch in split_batches(content.unwrap_or_default()) {
            let (header, batch) = batch?;
            batches.extend(fillers(next..header.base_offset.min(end))?);
            batches.extend(batches_to_restore(batch, &header, next..end, &exclusions)?);
            next = next.max(header.next_offset().0);
        }
        batches.extend(fillers(next..end)?);
        let batches =
            batches.into_iter().map(|(header, batch)| (header.base_offset, header.next_offset().0, batch));
        position = writer.append_all(batches.collect(), position, progress).await?;
    }
    writer.check_end(position, plan.offsets.end).await
}

async fn download(
    source: &SourceCluster<'_>,
    plan: &PartitionPlan,
    range: &PlannedRange,
) -> Result<ObjectOrProblem<Bytes>, ApiError> {
    let Ok(Some(chunk)) = range.chunk else { return Ok(range.chunk.clone().map(|_| Bytes::new())) };
    let name = chunk.segment.chunk_object(&plan.dir, chunk.number);
    source.read(&name, |stored| chunk.info.decode(&name, stored, chunk.is_sealed, source.keys.as_ref())).await
}

/// Takes the aborted transactions from the description, and scans the offsets that it does not cover for markers.
async fn find_uncommitted(
    source: &SourceCluster<'_>,
    plan: &PartitionPlan,
) -> Result<ExcludedBatches, ApiError> {
    let (mut exclusions, stable) = (ExcludedBatches::default(), plan.description.stable_offset);
    for &(producer, first, marker) in &plan.description.aborted {
        exclusions.exclude(producer.cast_signed(), first..marker.min(stable));
    }
    let (mut open, mut undecided) = (BTreeMap::new(), Vec::new());
    for range in plan.ranges.iter().filter(|range| range.offsets.end > stable) {
        let content = download(source, plan, range).await?;
        if let (Ok(_), Err(problem), false) = (&range.chunk, &content, source.options.skip_damaged) {
            plan.report_loss(source, &range.offsets, problem)?;
        }
        let Some(content) = content.ok().filter(|content| !content.is_empty()) else {
            // The range may have held an abort marker, so a later commit marker proves nothing.
            exclusions.exclude_all_transactions(range.offsets.start.max(stable)..range.offsets.end);
            undecided.extend(
                std::mem::take(&mut open)
                    .into_iter()
                    .map(|(producer, first)| (producer, first..range.offsets.start)),
            );
            continue;
        };
        for batch in split_batches(content) {
            let (header, batch) = batch?;
            if header.next_offset().0 <= range.offsets.start.max(stable)
                || header.base_offset >= range.offsets.end
            {
                continue;
            } else if !header.is_control() && header.is_transactional() {
                open.entry(header.producer_id).or_insert(header.base_offset);
            } else if header.is_control()
                && let Some(first) = open.remove(&header.producer_id)
                && !matches!(read_marker(&batch)?, Marker::Commit(_))
            {
                exclusions.exclude(header.producer_id, first..header.base_offset);
            }
        }
    }
    undecided.extend(open.into_iter().map(|(producer, first)| (producer, first..plan.offsets.end)));
    for (producer, offsets) in undecided {
        source.notify(format!("the transaction at offset {} of {} is left out, because remote storage does not have its outcome", offsets.start, plan.name));
        exclusions.exclude(producer, offsets);
    }
    Ok(exclusions)
}
