//! The routes under `/config` and `/mode`.

use api::ScopeSettings;
use engine::schema::{ConfigFlags, RegistryMode, RegistrySettings, SchemaErrorKind as Kind, SettingsChange};
use serde::Deserialize;
use serde_json::{Value, json};
use wire::api_error::ApiError;

use super::documents::{has_content, parse_body};
use super::parameters::{flag, subject};
use crate::problem_json::HttpProblem;
use crate::rest::framework::operation_definition::RestRequest;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigBody {
    compatibility: Option<String>,
    /// The name in responses, which some clients send back.
    compatibility_level: Option<String>,
    compatibility_policy: Option<String>,
    normalize: Option<bool>,
    validate_fields: Option<bool>,
    alias: Option<Value>,
    compatibility_group: Option<Value>,
    default_metadata: Option<Value>,
    override_metadata: Option<Value>,
    default_rule_set: Option<Value>,
    override_rule_set: Option<Value>,
}

#[derive(Deserialize)]
struct ModeBody {
    mode: Option<String>,
}

impl ConfigBody {
    fn into_settings(self) -> Result<RegistrySettings, ApiError> {
        let metadata = [self.default_metadata, self.override_metadata, self.compatibility_group];
        let unsupported =
            metadata.into_iter().chain([self.default_rule_set, self.override_rule_set, self.alias]);
        if unsupported.flatten().any(|value| has_content(&value)) {
            let message = "aliases, compatibility groups, metadata and rules are not supported";
            return Err(Kind::InvalidCompatibility.error(message).into());
        }
        Ok(RegistrySettings {
            compatibility: self
                .compatibility
                .or(self.compatibility_level)
                .map(|name| name.parse())
                .transpose()?,
            policy: self.compatibility_policy.map(|name| name.parse()).transpose()?,
            mode: None,
        })
    }
}

pub(super) async fn get_config(req: RestRequest) -> Result<Value, HttpProblem> {
    let settings = req.api.schemas.schema_settings(&req.context, scope(&req)).await?;
    require_own(&req, has_config(settings) || flag(&req, "defaultToGlobal"), Kind::NoCompatibility)?;
    Ok(config_document("compatibilityLevel", settings))
}

pub(super) async fn put_config(req: RestRequest) -> Result<Value, HttpProblem> {
    let body: ConfigBody = parse_body(&req)?;
    let flags = ConfigFlags { normalize: body.normalize, validate_fields: body.validate_fields };
    let set = body.into_settings()?;
    let change = SettingsChange { subject: scope(&req), set, ..SettingsChange::default() };
    let settings = req.api.schemas.alter_schema_settings(&req.context, change, flags).await?;
    Ok(config_document("compatibility", settings))
}

pub(super) async fn delete_config(req: RestRequest) -> Result<Value, HttpProblem> {
    let before = req.api.schemas.schema_settings(&req.context, scope(&req)).await?;
    require_own(&req, has_config(before), Kind::UnknownSubject)?;
    let change =
        SettingsChange { subject: scope(&req), reset_compatibility: true, ..SettingsChange::default() };
    req.api.schemas.alter_schema_settings(&req.context, change, Default::default()).await?;
    Ok(config_document("compatibilityLevel", before))
}

pub(super) async fn get_mode(req: RestRequest) -> Result<Value, HttpProblem> {
    let settings = req.api.schemas.schema_settings(&req.context, scope(&req)).await?;
    require_own(&req, settings.own.mode.is_some() || flag(&req, "defaultToGlobal"), Kind::NoMode)?;
    Ok(mode_document(settings.effective.mode))
}

pub(super) async fn put_mode(req: RestRequest) -> Result<Value, HttpProblem> {
    let name = parse_body::<ModeBody>(&req)?.mode.unwrap_or_default();
    let set =
        RegistrySettings { mode: Some(name.parse().map_err(ApiError::from)?), ..RegistrySettings::default() };
    let change =
        SettingsChange { subject: scope(&req), set, force: flag(&req, "force"), ..SettingsChange::default() };
    req.api.schemas.alter_schema_settings(&req.context, change, Default::default()).await?;
    Ok(mode_document(set.mode))
}

pub(super) async fn delete_mode(req: RestRequest) -> Result<Value, HttpProblem> {
    let before = req.api.schemas.schema_settings(&req.context, scope(&req)).await?;
    require_own(&req, before.own.mode.is_some(), Kind::UnknownSubject)?;
    let change = SettingsChange { subject: scope(&req), reset_mode: true, ..SettingsChange::default() };
    req.api.schemas.alter_schema_settings(&req.context, change, Default::default()).await?;
    Ok(mode_document(before.own.mode))
}

/// The subject in the path, or `None` for the global settings.
fn scope(req: &RestRequest) -> Option<String> {
    Some(subject(req)).filter(|subject| !subject.is_empty())
}

fn has_config(settings: ScopeSettings) -> bool {
    settings.own.compatibility.is_some()
        || settings.own.policy.is_some()
        || settings.own_flags != ConfigFlags::default()
}

/// Fails with `kind` if the request is for a subject that does not have the setting.
fn require_own(req: &RestRequest, has_setting: bool, kind: Kind) -> Result<(), ApiError> {
    match scope(req).filter(|_| !has_setting) {
        Some(subject) => {
            Err(kind.error(format!("subject {subject:?} does not override this setting")).into())
        }
        None => Ok(()),
    }
}

fn config_document(level_field: &str, scope: ScopeSettings) -> Value {
    let (settings, flags) = (scope.effective, scope.effective_flags);
    let mut document = json!({level_field: settings.compatibility.unwrap_or_default().name()});
    if let Some(policy) = settings.policy {
        document["compatibilityPolicy"] = json!(policy.name());
    }
    for (name, value) in [("normalize", flags.normalize), ("validateFields", flags.validate_fields)] {
        if let Some(value) = value {
            document[name] = json!(value);
        }
    }
    document
}

fn mode_document(mode: Option<RegistryMode>) -> Value {
    json!({"mode": mode.unwrap_or_default().name()})
}
