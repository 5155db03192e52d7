//! The `altair.v1.Provisioning` service: validation and owners of resources, and comparison of secrets.

use std::time::Duration;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::provisioning_server::Provisioning;
use wire::pb::resource_check::Check;

use super::convert::{non_empty, queues, topics};
use super::schemas::settings_from_proto;
use super::security::{
    acl_from_proto, parse_permission, parse_resource_kind, parse_variant, quota_from_proto,
};
use super::shared_service_impl::calls;
use api::{
    CheckPermissionRequest, Claim, ClaimBatch, ClaimKind, ClaimedResource, DEFAULT_METADATA_TIMEOUT,
    PutUserRequest, ResolvedSettings, ResourceCheck, Secret, SecretText,
};

calls! {
    Provisioning, |api, context|

    validate_resources(pb::ValidateResourcesRequest { checks })
        -> pb::ValidateResourcesResponse within DEFAULT_METADATA_TIMEOUT {
        let results = api.validate_resources(&context, checks.into_iter().map(check_from_proto).collect()).await?;
        pb::ValidateResourcesResponse { results: results.into_iter().map(result_to_proto).collect() }
    }
    claim_resources(pb::ChangeClaimsRequest { owner, resources, dry_run })
        -> pb::ChangeClaimsResponse within DEFAULT_METADATA_TIMEOUT {
        api.access.claim_resources(&context, batch_from_proto(owner, resources)?, dry_run).await?;
        pb::ChangeClaimsResponse {}
    }
    release_resources(pb::ChangeClaimsRequest { owner, resources, dry_run })
        -> pb::ChangeClaimsResponse within DEFAULT_METADATA_TIMEOUT {
        api.access.release_resources(&context, batch_from_proto(owner, resources)?, dry_run).await?;
        pb::ChangeClaimsResponse {}
    }
    list_claims(pb::ListClaimsRequest { first }) -> pb::ListClaimsResponse within DEFAULT_METADATA_TIMEOUT {
        let page = api.access.list_claims(&context, first.map(resource_from_proto).transpose()?).await?;
        let claims = page.claims.into_iter().map(claim_to_proto).collect();
        pb::ListClaimsResponse { claims, next: page.next.map(resource_to_proto) }
    }
    check_owners(pb::CheckOwnersRequest { resources, .. }) -> pb::CheckOwnersResponse within DEFAULT_METADATA_TIMEOUT {
        let resources = resources.into_iter().map(resource_from_proto).collect::<Result<Vec<_>, ApiError>>()?;
        let mut response = pb::CheckOwnersResponse::default();
        response.warnings.extend(api.access.check_owners(&context, resources)?);
        response
    }
    check_password(pb::CheckPasswordRequest { user, password })
        -> pb::CheckPasswordResponse within DEFAULT_METADATA_TIMEOUT {
        let matches = api.access.check_user_password(&context, user, SecretText(password)).await?;
        pb::CheckPasswordResponse { matches }
    }
    check_webhook(pb::CheckWebhookRequest { name, secret, headers })
        -> pb::CheckWebhookResponse within DEFAULT_METADATA_TIMEOUT {
        let (secret_matches, headers_match) = api.queues.check_webhook(&context, name, Secret(secret), headers).await?;
        pb::CheckWebhookResponse { secret_matches, headers_match }
    }
    put_webhook(pb::PutWebhookRequest { name, settings, secret, exists, dry_run })
        -> pb::QueueDescription within DEFAULT_METADATA_TIMEOUT {
        let mut request = queues::put_request(name, settings, dry_run);
        let push = request.update.push.get_or_insert_default();
        (push.secret, push.allows_unresolved_host) = (non_empty(secret).map(Secret), true);
        let change =
            if exists { api.queues.update_queue(&context, request) } else { api.queues.create_queue(&context, request) };
        queues::description_to_proto(change.await?)
    }
}

fn batch_from_proto(owner: String, resources: Vec<pb::ResourceRef>) -> Result<ClaimBatch, ApiError> {
    Ok(ClaimBatch {
        owner,
        resources: resources.into_iter().map(resource_from_proto).collect::<Result<_, _>>()?,
    })
}

fn resource_from_proto(resource: pb::ResourceRef) -> Result<ClaimedResource, ApiError> {
    let kind = parse_variant("a valid resource type", &ClaimKind::ALL, |kind| kind.name(), &resource.kind)?;
    let name = match resource.acl {
        Some(acl) if kind == ClaimKind::Acl => api::acl_id(&acl_from_proto(acl)?),
        _ => resource.name,
    };
    Ok(ClaimedResource { kind, name })
}

fn resource_to_proto(resource: ClaimedResource) -> pb::ResourceRef {
    pb::ResourceRef { kind: resource.kind.name().to_owned(), name: resource.name, acl: None }
}

fn claim_to_proto(Claim { resource, owner, applied }: Claim) -> pb::Claim {
    pb::Claim { kind: resource.kind.name().to_owned(), name: resource.name, owner, applied }
}

fn check_from_proto(check: pb::ResourceCheck) -> Result<ResourceCheck, ApiError> {
    Ok(match check.check.ok_or_else(|| ApiError::new(ErrorCode::NotSupported, "unknown type of check"))? {
        Check::Topic(topic) => ResourceCheck::Topic(topics::create_request(topic, Duration::ZERO)),
        Check::Queue(queue) => {
            ResourceCheck::Queue(Box::new(queues::put_request(queue.name, queue.settings, true)))
        }
        Check::Subject(subject) => {
            settings_from_proto(subject.config)?;
            ResourceCheck::Subject(subject.name)
        }
        Check::User(pb::PutUserRequest { name, password, roles, exists }) => {
            let password = non_empty(password).map(SecretText);
            ResourceCheck::User(PutUserRequest { name, password, roles, exists })
        }
        Check::Acl(rule) => ResourceCheck::Acl(acl_from_proto(rule)?),
        Check::Quota(quota) => ResourceCheck::Quota(quota_from_proto(Some(quota))?),
        Check::Permission(pb::CheckRightRequest { user, right, resource, name }) => {
            let (permission, kind) = (parse_permission(&right)?, parse_resource_kind(&resource)?);
            ResourceCheck::Permission(CheckPermissionRequest { user, permission, kind, name })
        }
        Check::AddedReplicas(count) => ResourceCheck::AddedReplicas(count),
    })
}

fn result_to_proto(result: Result<ResolvedSettings, ApiError>) -> pb::ResourceCheckResult {
    match result {
        Ok(ResolvedSettings { topic, queue }) => pb::ResourceCheckResult {
            error: None,
            topic: topic.map(topics::topic),
            queue: queue.as_ref().map(queues::settings_to_proto),
        },
        Err(error) => pb::ResourceCheckResult { error: Some(error.into()), ..Default::default() },
    }
}
