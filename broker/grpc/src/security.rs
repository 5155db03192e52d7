//! The `altair.v1.Security` service: authentication, users, ACLs, API tokens and quotas.

use std::time::Duration;

use tonic::{Request, Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::security_server::Security;

use super::calls::calls;
use super::context::ClientAddress;
use super::convert::given;
use api::{
    CheckRightRequest, CreateKeyRequest, KeyDescription, LoginRequest, METADATA_DEADLINE, PutUserRequest,
    Quota, QuotaKind, ResourceKind, Right, Rule, SecretText, UserDescription,
};

calls! {
    Security, |api, context|

    who_am_i(pb::WhoAmIRequest) -> pb::User within METADATA_DEADLINE {
        user_out(api.who_am_i(&context)?)
    }
    put_user(pb::PutUserRequest { name, password, roles, exists }) -> pb::User within METADATA_DEADLINE {
        let password = given(password).map(SecretText);
        user_out(api.put_user(&context, PutUserRequest { name, password, roles, exists }).await?)
    }
    change_password(pb::ChangePasswordRequest { name, password })
        -> pb::ChangePasswordResponse within METADATA_DEADLINE {
        api.change_password(&context, name, SecretText(password)).await?;
        pb::ChangePasswordResponse {}
    }
    delete_user(pb::DeleteUserRequest { name }) -> pb::DeleteUserResponse within METADATA_DEADLINE {
        api.delete_user(&context, name).await?;
        pb::DeleteUserResponse {}
    }
    list_users(pb::ListUsersRequest) -> pb::ListUsersResponse within METADATA_DEADLINE {
        pb::ListUsersResponse { users: api.list_users(&context)?.into_iter().map(user_out).collect() }
    }
    change_rules(pb::ChangeRulesRequest { rules, remove }) -> pb::ListRulesResponse within METADATA_DEADLINE {
        let rules = rules.into_iter().map(rule_in).collect::<Result<Vec<_>, ApiError>>()?;
        rules_out(api.change_rules(&context, rules, !remove).await?)
    }
    list_rules(pb::ListRulesRequest) -> pb::ListRulesResponse within METADATA_DEADLINE {
        rules_out(api.list_rules(&context)?)
    }
    check_right(pb::CheckRightRequest { user, right, resource, name })
        -> pb::CheckRightResponse within METADATA_DEADLINE {
        let (right, kind) = (right_in(&right)?, kind_in(&resource)?);
        let request = CheckRightRequest { user, right, kind, name };
        let (decision, is_known) = api.check_right(&context, &request)?;
        let rule = decision.rule.map(|rule| rule_out(String::new(), (*rule).clone()));
        pb::CheckRightResponse { allowed: decision.allowed, rule, unknown_user: !is_known }
    }
    create_key(pb::CreateKeyRequest { user, lasts_ms, note })
        -> pb::CreateKeyResponse within METADATA_DEADLINE {
        let lasts = (lasts_ms > 0).then(|| Duration::from_millis(lasts_ms));
        let (key, secret) = api.create_key(&context, CreateKeyRequest { user, lasts, note }).await?;
        pb::CreateKeyResponse { key: Some(key_out(key)), secret: secret.0 }
    }
    delete_key(pb::DeleteKeyRequest { id }) -> pb::DeleteKeyResponse within METADATA_DEADLINE {
        api.delete_key(&context, id).await?;
        pb::DeleteKeyResponse {}
    }
    list_keys(pb::ListKeysRequest) -> pb::ListKeysResponse within METADATA_DEADLINE {
        pb::ListKeysResponse { keys: api.list_keys(&context)?.into_iter().map(key_out).collect() }
    }
    set_quota(pb::SetQuotaRequest { quota }) -> pb::SetQuotaResponse within METADATA_DEADLINE {
        let pb::Quota { kind, name, produce_bytes, fetch_bytes, requests, connections } =
            quota.unwrap_or_default();
        let (kind, produced, fetched) = (quota_kind_in(&kind)?, produce_bytes, fetch_bytes);
        api.set_quota(&context, Quota { kind, name, produced, fetched, requests, connections }).await?;
        pb::SetQuotaResponse {}
    }
    delete_quota(pb::DeleteQuotaRequest { kind, name }) -> pb::DeleteQuotaResponse within METADATA_DEADLINE {
        api.delete_quota(&context, quota_kind_in(&kind)?, name).await?;
        pb::DeleteQuotaResponse {}
    }
    list_quotas(pb::ListQuotasRequest) -> pb::ListQuotasResponse within METADATA_DEADLINE {
        pb::ListQuotasResponse { quotas: api.list_quotas(&context)?.into_iter().map(quota_out).collect() }
    }
    --
    async fn login(&self, request: Request<pb::LoginRequest>) -> Result<Response<pb::LoginResponse>, Status> {
        let host = request.extensions().get::<ClientAddress>().map(|address| address.0.ip());
        let pb::LoginRequest { mechanism, first, last } = request.into_inner();
        let request = LoginRequest { mechanism, first, last: given(last), host, answered: None };
        let reply = self.api.login(request).await?;
        let (message, session, until_ms) = (reply.message, reply.session, reply.until_ms);
        Ok(Response::new(pb::LoginResponse { message, session, until_ms }))
    }
}

fn user_out(user: UserDescription) -> pb::User {
    let UserDescription { name, roles, created_ms, has_password, passwords: _ } = user;
    pb::User { name, roles, created_ms, has_password }
}

fn key_out(key: KeyDescription) -> pb::Key {
    let KeyDescription { id, user, created_ms, expires_ms, note } = key;
    pb::Key { id, user, created_ms, expires_ms: expires_ms.unwrap_or_default(), note }
}

fn quota_out(quota: Quota) -> pb::Quota {
    let Quota { kind, name, produced, fetched, requests, connections } = quota;
    let (kind, produce_bytes, fetch_bytes) = (kind.name().to_owned(), produced, fetched);
    pb::Quota { kind, name, produce_bytes, fetch_bytes, requests, connections }
}

fn quota_kind_in(text: &str) -> Result<QuotaKind, ApiError> {
    named("a valid quota kind", &QuotaKind::EVERY, |kind| kind.name(), text)
}

fn right_in(text: &str) -> Result<Right, ApiError> {
    let all = [&Right::EVERY[..], &Right::OF_KAFKA].concat();
    named("a valid permission", &all, |right| right.name(), text)
}

fn kind_in(text: &str) -> Result<ResourceKind, ApiError> {
    named("a valid resource type", &ResourceKind::EVERY, |kind| kind.name(), text)
}

/// Returns the element of `variants` whose name is `text`. `expected` describes the valid values in the error
/// message.
fn named<T: Copy>(what: &str, all: &[T], name: fn(&T) -> &'static str, text: &str) -> Result<T, ApiError> {
    all.iter().find(|one| name(one) == text).copied().ok_or_else(|| {
        let shown: String = text.chars().take(60).collect();
        let names: Vec<&str> = all.iter().map(name).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("{shown:?} is not {what}")).hint(names.join(", "))
    })
}

fn rule_in(rule: pb::Rule) -> Result<Rule, ApiError> {
    let pb::Rule { id: _, who, resource, name, prefix, right, deny, host } = rule;
    let kind = kind_in(&resource)?;
    let or_any = |text: String| if text.is_empty() { "*".to_owned() } else { text };
    let name = if kind == ResourceKind::Cluster { or_any(name) } else { name };
    Ok(Rule { who, kind, name, prefix, right: right_in(&right)?, allow: !deny, host: or_any(host) })
}

fn rule_out(id: String, rule: Rule) -> pb::Rule {
    let Rule { who, kind, name, prefix, right, allow, host } = rule;
    let host = if host == "*" { String::new() } else { host };
    let (resource, right) = (kind.name().to_owned(), right.name().to_owned());
    pb::Rule { id, who, resource, name, prefix, right, deny: !allow, host }
}

fn rules_out(rules: Vec<(String, Rule)>) -> pb::ListRulesResponse {
    pb::ListRulesResponse { rules: rules.into_iter().map(|(id, rule)| rule_out(id, rule)).collect() }
}
