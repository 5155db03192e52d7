//! REST operations for cron schedules, which write one record to a topic at every tick.

use std::collections::BTreeMap;

use api::{ClaimKind, CronDescription, CronSettings, TriggeredRecord};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::{DRY_RUN, ParameterSpec};
use super::framework::time_format::{DurationOrNone, HumanDuration};
use super::framework::warning_header::warn;
use super::queues::given;
use super::record_json::text_or_base64;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

const LIST_PARAMETERS: &[ParameterSpec] =
    &[ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response")];

operations! {
    "GET /api/v1/crons" "List cron schedules" => new(list), parameters(LIST_PARAMETERS);
    "POST /api/v1/crons" "Create a cron schedule"
        => with_json_body(create), parameters(DRY_RUN), succeeds_with(StatusCode::CREATED),
        responds_with(StatusCode::OK, BodySchema::json::<CronDocument>());
    "GET /api/v1/crons/{cron}" "Describe a cron schedule and its next ticks" => new(describe);
    "PATCH /api/v1/crons/{cron}" "Update a cron schedule" => with_json_body(update), parameters(DRY_RUN);
    "DELETE /api/v1/crons/{cron}" "Delete a cron schedule" => new(delete), parameters(DRY_RUN);
    "POST /api/v1/crons/{cron}/pause" "Skip all ticks until the schedule is resumed" => new(|req| set_paused(req, true));
    "POST /api/v1/crons/{cron}/resume" "Resume a cron schedule at its next tick" => new(|req| set_paused(req, false));
    "POST /api/v1/crons/{cron}/trigger" "Write one extra record now" => new(trigger), long_timeout();
}

/// Declares a request body with its own fields and the optional settings, for which null selects the default.
macro_rules! cron_body {
    ($(#[$about:meta])* $name:ident { $($own:tt)* }) => {
        cron_body! {
            @with $(#[$about])* $name { $($own)* }
            /// The IANA name of the schedule's time zone. The default is `UTC`.
            time_zone: String,
            /// The key of each record.
            key: String,
            /// The key as base64, instead of `key`.
            key_base64: String,
            /// The value of each record.
            value: String,
            /// The value as base64, instead of `value`.
            value_base64: String,
            /// The headers of each record.
            headers: BTreeMap<String, String>,
            /// The time after its tick at which a record expires for queues.
            ttl: DurationOrNone,
            /// `ttl` in milliseconds.
            ttl_ms: u64,
            /// After an outage, the newest missed tick and those within this time are written. The default is `1m`.
            catch_up: HumanDuration,
            /// `catch_up` in milliseconds.
            catch_up_ms: u64,
        }
    };
    (@with $(#[$about:meta])* $name:ident { $($own:tt)* } $($(#[$doc:meta])* $field:ident: $type:ty,)*) => {
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        $(#[$about])*
        struct $name {
            $($own)*
            $($(#[$doc])* #[serde(default, deserialize_with = "given")] $field: Option<Option<$type>>,)*
        }

        impl $name {
            fn into_change(self) -> CronChange {
                CronChange { topic: self.topic.into(), schedule: self.schedule.into(), $($field: self.$field,)* }
            }
        }
    };
}

cron_body! {
    /// A cron schedule to create.
    NewCron {
        /// The name: 1 to 249 characters from a–z, A–Z, 0–9, `.`, `_` and `-`.
        name: String,
        /// The topic that receives the records.
        topic: String,
        /// Five fields such as `30 2 * * *`, an alias such as `@daily`, or an interval such as `@every 10s`.
        schedule: String,
        /// Create the schedule in the paused state.
        paused: Option<bool>,
    }
}

cron_body! {
    /// Changes to a cron schedule. Omitted fields are unchanged, and null resets an optional one.
    CronChange {
        /// The topic that receives the records.
        topic: Option<String>,
        /// Five fields such as `30 2 * * *`, an alias such as `@daily`, or an interval such as `@every 10s`.
        schedule: Option<String>,
    }
}

/// Returns the settings, and the names of those that the body has.
fn parse_change(body: CronChange) -> Result<(CronSettings, Vec<String>), ApiError> {
    warn(body.schedule.as_deref().and_then(wire::units::schedule_warning));
    let (mut settings, mut fields) = (CronSettings::default(), Vec::new());
    macro_rules! set {
        ($($field:ident = $given:expr;)*) => {$(
            if let Some(value) = $given {
                settings.$field = value.unwrap_or(settings.$field);
                fields.push(stringify!($field).to_owned());
            }
        )*};
    }
    set! {
        topic = body.topic.map(Some);
        schedule = body.schedule.map(Some);
        time_zone = body.time_zone;
        key = contents("key", body.key, body.key_base64)?.map(Some);
        value = contents("value", body.value, body.value_base64)?.map(Some);
        headers = body.headers;
        ttl_ms = millis("ttl", body.ttl.map(|ttl| ttl.map(|ttl| HumanDuration(ttl.0))), body.ttl_ms)?;
        catch_up_ms = millis("catch_up", body.catch_up, body.catch_up_ms)?;
    }
    Ok((settings, fields))
}

/// A field that can be absent or null.
type Nullable<T> = Option<Option<T>>;

fn contents(
    name: &str,
    text: Nullable<String>,
    base64: Nullable<String>,
) -> Result<Nullable<Vec<u8>>, ApiError> {
    let invalid = |_| ApiError::new(ErrorCode::InvalidRequest, format!("{name}_base64 is not valid base64"));
    let decoded = base64.map(|text| text.map(|text| BASE64_STANDARD.decode(text)).transpose()).transpose();
    either(name, text.map(|text| text.map(String::into_bytes)), "base64", decoded.map_err(invalid)?)
}

fn millis(
    name: &str,
    duration: Nullable<HumanDuration>,
    ms: Nullable<u64>,
) -> Result<Nullable<u64>, ApiError> {
    let to_ms = |duration: HumanDuration| u64::try_from(duration.0.as_millis()).unwrap_or(u64::MAX);
    either(name, duration.map(|duration| duration.map(to_ms)), "ms", ms)
}

fn either<T>(
    name: &str,
    plain: Nullable<T>,
    suffix: &str,
    other: Nullable<T>,
) -> Result<Nullable<T>, ApiError> {
    match (plain, other) {
        (Some(Some(_)), Some(Some(_))) => Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("{name} cannot be combined with {name}_{suffix}"),
        )),
        (Some(None), Some(other)) => Ok(Some(other)),
        (plain, other) => Ok(plain.or(other)),
    }
}

/// A page of cron schedules.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Crons")]
struct CronPageDocument {
    /// The schedules, sorted by name.
    crons: Vec<CronDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

document! {
    /// A cron schedule. The key, value and headers are empty if the caller may not read the topic.
    #[schemars(rename = "Cron")]
    struct CronDocument from description: CronDescription {
        /// The name.
        name: String = cron.name,
        /// Distinguishes the schedule from an earlier one with the same name.
        id: String = cron.id.to_string(),
        /// Starts at 1, and increases with every change.
        version: u64 = cron.version,
        /// The topic that receives the records.
        topic: String = settings.topic,
        /// The expression.
        schedule: String = settings.schedule,
        /// The time zone of the expression.
        time_zone: String = settings.time_zone,
        /// The key, or null if there is none or it is not valid UTF-8.
        key: Option<String> = key.0.flatten(),
        /// The key as base64, if it is not valid UTF-8.
        key_base64: Option<String> = key.1,
        /// The value, or null if there is none or it is not valid UTF-8.
        value: Option<String> = value.0.flatten(),
        /// The value as base64, if it is not valid UTF-8.
        value_base64: Option<String> = value.1,
        /// The headers.
        headers: BTreeMap<String, String> = settings.headers,
        /// The time after its tick at which a record expires, in milliseconds. With 0, the queue's setting applies.
        ttl_ms: u64 = settings.ttl_ms,
        /// After an outage, the newest missed tick and those within this many milliseconds are written.
        catch_up_ms: u64 = settings.catch_up_ms,
        /// `active`, `paused`, or `read-only` while mirroring makes the topic read-only.
        state: &'static str = description.state,
        /// The next five ticks, as Unix time in milliseconds. Empty while the schedule is paused.
        next_ticks_ms: Vec<i64> = description.next_ticks_ms,
        /// The last tick that was written, as Unix time in milliseconds.
        last_tick_ms: Option<i64> = cron.last_ms,
        /// The number of ticks that were skipped while the schedule was not paused.
        skipped_ticks: u64 = cron.skipped,
        /// Why ticks were skipped. Null once a later tick is written on time.
        skip_reason: Option<String> = cron.skip_reason,
        /// The user who last set the topic. Null if unknown.
        set_by: Option<String> = cron.set_by,
    } where {
        let cron = description.cron;
        let settings = CronSettings::clone(&cron.settings);
        let [key, value] = [settings.key, settings.value].map(|bytes| text_or_base64(bytes.map(Bytes::from).as_ref()));
    }
}

document! {
    /// The position of the record that a trigger wrote.
    #[schemars(rename = "TriggeredCron")]
    struct TriggerDocument from record: TriggeredRecord {
        /// The topic name.
        topic: String = record.topic,
        /// The partition index.
        partition: u32 = record.partition.0,
        /// The offset.
        offset: u64 = record.offset.0,
    }
}

type CronResponse = Result<JsonResponse<CronDocument>, HttpProblem>;

async fn list(req: RestRequest) -> Result<JsonResponse<CronPageDocument>, HttpProblem> {
    let after = req.query.text("after").unwrap_or_default().to_owned();
    let page = req.api.queues.list_crons(&req.context, after).await?;
    Ok(CronPageDocument { crons: page.crons.into_iter().map(CronDocument::from).collect(), next: page.next }
        .into())
}

async fn create(req: RestRequest, body: NewCron) -> CronResponse {
    let (name, paused, dry_run) =
        (body.name.clone(), body.paused.unwrap_or(false), req.query.flag("dry_run"));
    let (settings, _) = parse_change(body.into_change())?;
    let cron =
        CronDocument::from(req.api.queues.create_cron(&req.context, name, settings, paused, dry_run).await?);
    Ok(if dry_run {
        cron.into()
    } else {
        JsonResponse::created(format!("/api/v1/crons/{}", cron.name), cron)
    })
}

async fn describe(req: RestRequest) -> CronResponse {
    Ok(CronDocument::from(req.api.queues.describe_cron(&req.context, req.path_param("cron")).await?).into())
}

async fn update(req: RestRequest, body: CronChange) -> CronResponse {
    let (settings, fields) = parse_change(body.into_change())?;
    if fields.is_empty() {
        return describe(req).await;
    }
    let (name, dry_run) = (req.path_param("cron"), req.query.flag("dry_run"));
    Ok(CronDocument::from(req.api.queues.update_cron(&req.context, name, settings, fields, dry_run).await?)
        .into())
}

async fn delete(req: RestRequest) -> CronResponse {
    let (name, dry_run) = (req.path_param("cron"), req.query.flag("dry_run"));
    let owners = req.api.access.owner_warning(&[ClaimKind::Cron.named(&name)]);
    let deleted = req.api.queues.delete_cron(&req.context, name, dry_run).await?;
    warn(owners.filter(|_| !dry_run));
    Ok(CronDocument::from(deleted).into())
}

async fn set_paused(req: RestRequest, paused: bool) -> CronResponse {
    Ok(CronDocument::from(req.api.queues.pause_cron(&req.context, req.path_param("cron"), paused).await?)
        .into())
}

async fn trigger(req: RestRequest) -> Result<JsonResponse<TriggerDocument>, HttpProblem> {
    Ok(TriggerDocument::from(req.api.queues.trigger_cron(&req.context, req.path_param("cron")).await?).into())
}
