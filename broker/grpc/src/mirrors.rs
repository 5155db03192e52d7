//! The `altair.v1.Mirrors` service: administration of the mirrors that copy topics to this cluster.

use std::time::Duration;

use api::{CreateMirrorRequest, DEFAULT_METADATA_TIMEOUT, MirrorSpec, MirrorStatus, SourceSecurity};
use wire::api_error::ApiError;
use wire::pb;
use wire::pb::mirrors_server::Mirrors;

use super::shared_service_impl::calls;

/// Timeout for requests that connect to the source.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);

calls! {
    Mirrors, |api, context|

    create_mirror(pb::CreateMirrorRequest as request) -> pb::Mirror within SOURCE_TIMEOUT {
        mirror_to_proto(api.mirrors.create_mirror(&context, creation_from_proto(request, None)?).await?)
    }
    preview_mirror(pb::CreateMirrorRequest as request) -> pb::Mirror within SOURCE_TIMEOUT {
        mirror_to_proto(api.mirrors.preview_mirror(&context, creation_from_proto(request, None)?).await?)
    }
    list_mirrors(pb::ListMirrorsRequest {}) -> pb::ListMirrorsResponse within DEFAULT_METADATA_TIMEOUT {
        let mirrors = api.mirrors.list_mirrors(&context).await?;
        pb::ListMirrorsResponse { mirrors: mirrors.into_iter().map(mirror_to_proto).collect() }
    }
    describe_mirror(pb::MirrorRequest { name }) -> pb::Mirror within DEFAULT_METADATA_TIMEOUT {
        mirror_to_proto(api.mirrors.mirror_status(&context, name).await?)
    }
    update_mirror(pb::UpdateMirrorRequest as request) -> pb::Mirror within SOURCE_TIMEOUT {
        mirror_to_proto(api.mirrors.update_mirror(&context, update_from_proto(request, None)?).await?)
    }
    create_mirror_with_certificate(pb::CreateMirrorWithCertificateRequest { mirror, certificate, preview, .. })
        -> pb::Mirror within SOURCE_TIMEOUT {
        let request = creation_from_proto(mirror.unwrap_or_default(), certificate)?;
        mirror_to_proto(match preview {
            true => api.mirrors.preview_mirror(&context, request).await?,
            false => api.mirrors.create_mirror(&context, request).await?,
        })
    }
    update_mirror_credentials(pb::UpdateMirrorCredentialsRequest { update, certificate, clear_credentials, .. })
        -> pb::Mirror within SOURCE_TIMEOUT {
        let update = update_from_proto(update.unwrap_or_default(), certificate)?;
        let update = api::UpdateMirrorRequest { clear_credentials, ..update };
        mirror_to_proto(api.mirrors.update_mirror(&context, update).await?)
    }
    pause_mirror(pb::MirrorRequest { name }) -> pb::Mirror within DEFAULT_METADATA_TIMEOUT {
        mirror_to_proto(api.mirrors.pause_mirror(&context, name).await?)
    }
    resume_mirror(pb::MirrorRequest { name }) -> pb::Mirror within DEFAULT_METADATA_TIMEOUT {
        mirror_to_proto(api.mirrors.resume_mirror(&context, name).await?)
    }
    start_switchover(pb::StartSwitchoverRequest { name, force }) -> pb::Mirror within DEFAULT_METADATA_TIMEOUT {
        mirror_to_proto(api.mirrors.switchover_mirror(&context, name, force).await?)
    }
    cancel_switchover(pb::MirrorRequest { name }) -> pb::Mirror within DEFAULT_METADATA_TIMEOUT {
        mirror_to_proto(api.mirrors.cancel_switchover(&context, name).await?)
    }
    failover_mirror(pb::MirrorRequest { name }) -> pb::Mirror within DEFAULT_METADATA_TIMEOUT {
        mirror_to_proto(api.mirrors.failover_mirror(&context, name).await?)
    }
    resync_mirror(pb::ResyncMirrorRequest { name, topics }) -> pb::Mirror within DEFAULT_METADATA_TIMEOUT {
        mirror_to_proto(api.mirrors.resync_mirror(&context, name, topics).await?)
    }
    delete_mirror(pb::DeleteMirrorRequest { name, delete_topics })
        -> pb::DeleteMirrorResponse within DEFAULT_METADATA_TIMEOUT {
        api.mirrors.delete_mirror(&context, name, delete_topics).await?;
        pb::DeleteMirrorResponse {}
    }
    list_read_only_topics(pb::ListReadOnlyTopicsRequest {})
        -> pb::ListReadOnlyTopicsResponse within DEFAULT_METADATA_TIMEOUT {
        let topics = api.topics.describe_topics(&context, &[])?.into_iter().filter_map(|named| {
            let topic = named.result.ok()?;
            let state = topic.read_only?.to_owned();
            Some(pb::ReadOnlyTopic { topic: topic.name, state, mirror: topic.mirror.unwrap_or_default() })
        });
        pb::ListReadOnlyTopicsResponse { topics: topics.collect() }
    }
    unseal_topics(pb::UnsealTopicsRequest { topics }) -> pb::UnsealTopicsResponse within DEFAULT_METADATA_TIMEOUT {
        api.mirrors.release_topics(&context, topics).await?;
        pb::UnsealTopicsResponse {}
    }
}

fn creation_from_proto(
    request: pb::CreateMirrorRequest,
    certificate: Option<pb::SourceCertificate>,
) -> Result<CreateMirrorRequest, ApiError> {
    let pb::CreateMirrorRequest {
        name,
        from,
        topics,
        schemas,
        replication_factor,
        failback,
        security,
        users,
    } = request;
    let source = security_from_proto(security, certificate).into_source(&from)?;
    let spec = MirrorSpec { source, topics, schemas, replication_factor: replication_factor.unwrap_or(0) };
    Ok(CreateMirrorRequest { name, spec, failback, users })
}

fn update_from_proto(
    request: pb::UpdateMirrorRequest,
    certificate: Option<pb::SourceCertificate>,
) -> Result<api::UpdateMirrorRequest, ApiError> {
    let pb::UpdateMirrorRequest {
        name,
        from,
        topics,
        security,
        schemas,
        users,
        exclude_groups,
        include_groups,
    } = request;
    let [from, topics] = [from, topics].map(|list| Some(list).filter(|list| !list.is_empty()));
    let update = security_from_proto(security, certificate).into_update(name, from, topics)?;
    Ok(api::UpdateMirrorRequest { schemas, users, exclude_groups, include_groups, ..update })
}

fn security_from_proto(
    security: Option<pb::SourceSecurity>,
    certificate: Option<pb::SourceCertificate>,
) -> SourceSecurity {
    let pb::SourceSecurity { user, password, token, mechanism, tls, ca } = security.unwrap_or_default();
    let (cert, key) = certificate.map(|pb::SourceCertificate { cert, key, .. }| (cert, key)).unzip();
    SourceSecurity { user, password, token, mechanism, tls, ca, cert, key }
}

fn mirror_to_proto(mirror: MirrorStatus) -> pb::Mirror {
    let topics = mirror.topics.into_iter().map(|topic| pb::MirroredTopic {
        topic: topic.topic,
        partitions: topic.partitions,
        state: topic.state.name().to_owned(),
        reason: topic.reason,
        lag_records: topic.lag_records,
        lag_ms: topic.lag_ms,
        lost_records: topic.lost_records,
        lag_unknown: topic.lag_unknown,
        local_records: topic.local_records,
    });
    pb::Mirror {
        topics: topics.collect(),
        name: mirror.name,
        from: mirror.from,
        patterns: mirror.patterns,
        state: mirror.state.name().to_owned(),
        warnings: mirror.warnings,
        schemas: mirror.schemas,
        users: mirror.users,
        excluded_groups: mirror.excluded_groups,
        replication_factor: Some(mirror.replication_factor).filter(|factor| *factor > 0),
        source_user: mirror.source_user.unwrap_or_default(),
        source_tls: mirror.tls,
        source_cluster: mirror.source_cluster,
        created_ms: mirror.created_ms,
    }
}
