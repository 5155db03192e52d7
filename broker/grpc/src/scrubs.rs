//! The `altair.v1.Scrubs` service.

use api::{BrokerScrubStatus, ScrubReport};
use engine::partition::{OffsetSpan, ScrubFinding, ScrubOptions};
use wire::pb;
use wire::pb::scrubs_server::Scrubs;

use super::broker_service::READ_TIMEOUT;
use super::shared_service_impl::calls;

calls! {
    Scrubs, |api, context|

    start_scrub(pb::StartScrubRequest as request) -> pb::ScrubReport within READ_TIMEOUT {
        report_to_proto(api.start_scrub(&context, options_from_proto(request)).await?)
    }

    describe_scrub(pb::DescribeScrubRequest as request) -> pb::ScrubReport within READ_TIMEOUT {
        report_to_proto(api.describe_scrub(&context, request.id, request.topic).await?)
    }

    cancel_scrub(pb::CancelScrubRequest as request) -> pb::ScrubReport within READ_TIMEOUT {
        report_to_proto(api.cancel_scrub(&context, request.id).await?)
    }
}

fn options_from_proto(request: pb::StartScrubRequest) -> ScrubOptions {
    let pb::StartScrubRequest { topic, partition, remote, skip_lost, force, trusted_broker } = request;
    let skip_lost = skip_lost.map(|pb::OffsetSpan { first, last }| OffsetSpan { first, last });
    ScrubOptions { topic, partition, remote, skip_lost, force, trusted_broker }
}

fn report_to_proto(report: ScrubReport) -> pb::ScrubReport {
    let topics = report.verified_ms.into_iter();
    pb::ScrubReport {
        id: report.id,
        brokers: report.brokers.into_iter().map(progress_to_proto).collect(),
        findings: report.findings.into_iter().map(finding_to_proto).collect(),
        topics: topics.map(|(topic, verified_ms)| pb::TopicVerification { topic, verified_ms }).collect(),
    }
}

fn progress_to_proto(
    BrokerScrubStatus { broker, progress, error }: BrokerScrubStatus,
) -> pb::BrokerScrubProgress {
    pb::BrokerScrubProgress {
        broker: broker.0,
        running: progress.is_running,
        total_bytes: progress.total_bytes,
        verified_bytes: progress.verified_bytes,
        remote_bytes: progress.remote_bytes,
        uncompared_segments: progress.uncompared_segments,
        error: error.map(Into::into),
    }
}

fn finding_to_proto(finding: ScrubFinding) -> pb::ScrubFinding {
    let state = finding.state();
    let ScrubFinding { broker, topic, partition, offsets, file, reason, copied_bytes, .. } = finding;
    pb::ScrubFinding {
        broker,
        state: state.name().to_owned(),
        resolved: state.is_resolved(),
        partition: (!topic.is_empty()).then_some(pb::PartitionRef { topic, partition }),
        offsets: offsets
            .into_iter()
            .map(|OffsetSpan { first, last }| pb::OffsetSpan { first, last })
            .collect(),
        file,
        reason,
        copied_bytes,
        remedy: state.remedy().to_owned(),
    }
}
