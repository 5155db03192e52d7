//! The `altair.v1.Security` service: authentication, users, ACLs, API tokens and quotas.

use std::time::Duration;

use tonic::{Request, Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::security_server::Security;

use super::convert::non_empty;
use super::request_context::ClientAddress;
use super::shared_service_impl::calls;
use api::{
    AclOperation, AclRule, ApiKeyDescription, CheckPermissionRequest, CreateApiKeyRequest,
    DEFAULT_METADATA_TIMEOUT, PutUserRequest, Quota, QuotaKind, QuotaUpdate, ResourceKind, ScramRequest,
    SecretText, UserDescription,
};

calls! {
    Security, |api, context|

    who_am_i(pb::WhoAmIRequest) -> pb::User within DEFAULT_METADATA_TIMEOUT {
        user_to_proto(api.access.who_am_i(&context)?)
    }
    put_user(pb::PutUserRequest { name, password, roles, exists }) -> pb::User within DEFAULT_METADATA_TIMEOUT {
        let password = non_empty(password).map(SecretText);
        user_to_proto(api.access.put_user(&context, PutUserRequest { name, password, roles, exists }).await?)
    }
    change_password(pb::ChangePasswordRequest { name, password })
        -> pb::ChangePasswordResponse within DEFAULT_METADATA_TIMEOUT {
        api.access.change_password(&context, name, SecretText(password)).await?;
        pb::ChangePasswordResponse {}
    }
    delete_user(pb::DeleteUserRequest { name }) -> pb::DeleteUserResponse within DEFAULT_METADATA_TIMEOUT {
        api.access.delete_user(&context, name).await?;
        pb::DeleteUserResponse {}
    }
    list_users(pb::ListUsersRequest) -> pb::ListUsersResponse within DEFAULT_METADATA_TIMEOUT {
        pb::ListUsersResponse { users: api.access.list_users(&context)?.into_iter().map(user_to_proto).collect() }
    }
    change_rules(pb::ChangeRulesRequest { rules, remove }) -> pb::ListRulesResponse within DEFAULT_METADATA_TIMEOUT {
        let rules = rules.into_iter().map(acl_from_proto).collect::<Result<Vec<_>, ApiError>>()?;
        acls_to_proto(api.access.alter_acls(&context, rules, !remove).await?)
    }
    list_rules(pb::ListRulesRequest) -> pb::ListRulesResponse within DEFAULT_METADATA_TIMEOUT {
        acls_to_proto(api.access.list_acls(&context)?)
    }
    check_right(pb::CheckRightRequest { user, right, resource, name })
        -> pb::CheckRightResponse within DEFAULT_METADATA_TIMEOUT {
        let (right, kind) = (parse_permission(&right)?, parse_resource_kind(&resource)?);
        let request = CheckPermissionRequest { user, permission: right, kind, name };
        let (decision, is_known) = api.access.test_permission(&context, &request)?;
        let rule = decision.rule.map(|rule| acl_to_proto(api::acl_id(&rule), (*rule).clone()));
        pb::CheckRightResponse { allowed: decision.allowed, rule, unknown_user: !is_known }
    }
    list_remaining_access(pb::ListRemainingAccessRequest { user, removed, .. })
        -> pb::ListRemainingAccessResponse within DEFAULT_METADATA_TIMEOUT {
        let removed = removed.into_iter().map(acl_from_proto).collect::<Result<Vec<_>, ApiError>>()?;
        let warnings = if removed.is_empty() {
            api.access.list_remaining_access(&context, &user)?
        } else {
            Vec::from_iter(api.access.list_remaining_grants(&context, &removed)?)
        };
        let mut response = pb::ListRemainingAccessResponse::default();
        response.warnings = warnings;
        response
    }
    create_key(pb::CreateKeyRequest { user, lasts_ms, note })
        -> pb::CreateKeyResponse within DEFAULT_METADATA_TIMEOUT {
        let lasts = (lasts_ms > 0).then(|| Duration::from_millis(lasts_ms));
        let (key, secret) = api.access.create_api_key(&context, CreateApiKeyRequest { user, ttl: lasts, note }).await?;
        pb::CreateKeyResponse { key: Some(key_to_proto(key)), secret: secret.0 }
    }
    delete_key(pb::DeleteKeyRequest { id }) -> pb::DeleteKeyResponse within DEFAULT_METADATA_TIMEOUT {
        api.access.delete_api_key(&context, id).await?;
        pb::DeleteKeyResponse {}
    }
    list_keys(pb::ListKeysRequest) -> pb::ListKeysResponse within DEFAULT_METADATA_TIMEOUT {
        pb::ListKeysResponse { keys: api.access.list_api_keys(&context)?.into_iter().map(key_to_proto).collect() }
    }
    set_quota(pb::SetQuotaRequest { quota }) -> pb::SetQuotaResponse within DEFAULT_METADATA_TIMEOUT {
        api.access.set_quota(&context, quota_from_proto(quota)?.into()).await?;
        pb::SetQuotaResponse {}
    }
    update_quota(pb::UpdateQuotaRequest { quota, remove }) -> pb::Quota within DEFAULT_METADATA_TIMEOUT {
        let update = QuotaUpdate { quota: quota_from_proto(quota)?, remove };
        quota_to_proto(api.access.set_quota(&context, update).await?)
    }
    delete_quota(pb::DeleteQuotaRequest { kind, name }) -> pb::DeleteQuotaResponse within DEFAULT_METADATA_TIMEOUT {
        api.access.delete_quota(&context, parse_quota_kind(&kind)?, name).await?;
        pb::DeleteQuotaResponse {}
    }
    list_quotas(pb::ListQuotasRequest) -> pb::ListQuotasResponse within DEFAULT_METADATA_TIMEOUT {
        let quotas = api.access.list_quotas(&context)?.into_iter().filter(Quota::has_native_limits);
        pb::ListQuotasResponse { quotas: quotas.map(quota_to_proto).collect() }
    }
    --
    async fn login(&self, request: Request<pb::LoginRequest>) -> Result<Response<pb::LoginResponse>, Status> {
        let host = request.extensions().get::<ClientAddress>().map(|address| address.0.ip());
        let pb::LoginRequest { mechanism, first, last } = request.into_inner();
        let request = ScramRequest { mechanism, client_first: first, client_final: non_empty(last), host, server_first: None };
        let reply = self.api.access.scram_login(request).await?;
        let (message, session, until_ms) = (reply.message, reply.session, reply.expires_ms);
        Ok(Response::new(pb::LoginResponse { message, session, until_ms }))
    }
}

fn user_to_proto(user: UserDescription) -> pb::User {
    let UserDescription { name, roles, created_ms, has_password, scram_credentials: _ } = user;
    pb::User { name, roles, created_ms, has_password }
}

fn key_to_proto(key: ApiKeyDescription) -> pb::Key {
    let ApiKeyDescription { id, user, created_ms, expires_ms, note } = key;
    pb::Key { id, user, created_ms, expires_ms: expires_ms.unwrap_or_default(), note }
}

pub(super) fn quota_from_proto(quota: Option<pb::Quota>) -> Result<Quota, ApiError> {
    let pb::Quota { kind, name, produce_bytes: produced, fetch_bytes: fetched, requests, connections } =
        quota.unwrap_or_default();
    Ok(Quota {
        kind: parse_quota_kind(&kind)?,
        name,
        produced,
        fetched,
        requests,
        connections,
        request_time_us: None,
    })
}

fn quota_to_proto(quota: Quota) -> pb::Quota {
    let Quota { kind, name, produced, fetched, requests, connections, .. } = quota;
    let (kind, produce_bytes, fetch_bytes) = (kind.name().to_owned(), produced, fetched);
    pb::Quota { kind, name, produce_bytes, fetch_bytes, requests, connections }
}

fn parse_quota_kind(text: &str) -> Result<QuotaKind, ApiError> {
    parse_variant("a valid quota kind", &QuotaKind::ALL, |kind| kind.name(), text)
}

pub(super) fn parse_permission(text: &str) -> Result<AclOperation, ApiError> {
    let variants = [&AclOperation::NATIVE[..], &AclOperation::KAFKA_SPECIFIC].concat();
    parse_variant("a valid permission", &variants, |permission| permission.name(), text)
}

pub(super) fn parse_resource_kind(text: &str) -> Result<ResourceKind, ApiError> {
    parse_variant("a valid resource type", &ResourceKind::ALL, |kind| kind.name(), text)
}

/// Returns the element of `variants` whose name is `text`. `expected` describes the valid values in the error
/// message.
pub(super) fn parse_variant<T: Copy>(
    expected: &str,
    variants: &[T],
    name: fn(&T) -> &'static str,
    text: &str,
) -> Result<T, ApiError> {
    variants.iter().find(|variant| name(variant) == text).copied().ok_or_else(|| {
        let truncated: String = text.chars().take(60).collect();
        let names: Vec<&str> = variants.iter().map(name).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("{truncated:?} is not {expected}"))
            .hint(names.join(", "))
    })
}

pub(super) fn acl_from_proto(rule: pb::Rule) -> Result<AclRule, ApiError> {
    let pb::Rule { id: _, who, resource, name, prefix, right, deny, host } = rule;
    let kind = parse_resource_kind(&resource)?;
    let or_wildcard = |text: String| if text.is_empty() { "*".to_owned() } else { text };
    let name = if kind == ResourceKind::Cluster { or_wildcard(name) } else { name };
    Ok(AclRule {
        principal: who,
        kind,
        name,
        prefix,
        permission: parse_permission(&right)?,
        allow: !deny,
        host: or_wildcard(host),
    })
}

fn acl_to_proto(id: String, rule: AclRule) -> pb::Rule {
    let AclRule { principal: who, kind, name, prefix, permission: right, allow, host } = rule;
    let host = if host == "*" { String::new() } else { host };
    let (resource, right) = (kind.name().to_owned(), right.name().to_owned());
    pb::Rule { id, who, resource, name, prefix, right, deny: !allow, host }
}

fn acls_to_proto(rules: Vec<(String, AclRule)>) -> pb::ListRulesResponse {
    pb::ListRulesResponse { rules: rules.into_iter().map(|(id, rule)| acl_to_proto(id, rule)).collect() }
}
