//! The `altair.v1.Provisioning` service: owners of resources, and comparison of secrets.

use wire::api_error::ApiError;
use wire::pb;
use wire::pb::provisioning_server::Provisioning;

use super::convert::{non_empty, queues};
use super::security::{acl_from_proto, parse_variant};
use super::shared_service_impl::calls;
use api::{Claim, ClaimBatch, ClaimKind, ClaimedResource, DEFAULT_METADATA_TIMEOUT, Secret, SecretText};

calls! {
    Provisioning, |api, context|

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
