//! The health conditions of replicas that copy segments from their leaders.

use diagnostics::format::{format_duration_ms, format_size, pluralize};
use diagnostics::{Code, HealthCondition};
use engine::metadata::image::MetadataImage;
use engine::partition::{CatchUpProgress, CatchUpStall};
use wire::ids::BrokerId;

use super::catch_up::leaders_of_lagging_replicas;
use super::component_status::with_partition;

/// Reports the progress only if the broker has out-of-sync replicas, because a reassignment degrades nothing.
pub(super) fn catch_up_conditions(
    progress: &CatchUpProgress,
    image: &MetadataImage,
    broker: BrokerId,
) -> impl Iterator<Item = HealthCondition> + use<> {
    let copying = (!leaders_of_lagging_replicas(image, broker).is_empty())
        .then(|| HealthCondition::degraded(Code::CatchingUp, describe_progress(progress)));
    let stalled = progress.stall.as_ref().map(|(group, stall)| {
        let warning = |cause| {
            HealthCondition::warning(
                Code::CatchUpStalled,
                format!("a replica's lag does not shrink, because {cause}"),
            )
        };
        let condition = match stall {
            CatchUpStall::Failing(error) => warning("its copy keeps failing").with_error(error),
            CatchUpStall::Outpaced => {
                warning("its partition gets records faster than the disk or the network can copy them")
            }
        };
        with_partition(condition, image, *group)
    });
    copying.into_iter().chain(stalled)
}

fn describe_progress(progress: &CatchUpProgress) -> String {
    let (partitions, remaining) =
        (pluralize(progress.replicas, "partition"), format_size(progress.remaining_bytes));
    let estimate = match progress.bytes_per_second {
        0 => String::new(),
        rate => {
            let time = format_duration_ms(progress.remaining_bytes.div_ceil(rate).saturating_mul(1000));
            format!(" at {}/s, about {time}", format_size(rate))
        }
    };
    format!("catching up on {partitions}: {remaining} left{estimate}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_estimated_once_there_is_a_rate() {
        let describe = |bytes_per_second| {
            describe_progress(&CatchUpProgress {
                replicas: 12,
                remaining_bytes: 5 << 30,
                bytes_per_second,
                stall: None,
            })
        };
        assert_eq!(describe(0), "catching up on 12 partitions: 5.0 GiB left");
        assert_eq!(
            describe(64 << 20),
            "catching up on 12 partitions: 5.0 GiB left at 64.0 MiB/s, about 1m 20s"
        );
    }
}
