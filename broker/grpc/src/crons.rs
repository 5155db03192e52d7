//! The `altair.v1.Crons` service.

use api::{CronDescription, CronSettings, DEFAULT_METADATA_TIMEOUT, TriggeredRecord};
use wire::pb;
use wire::pb::crons_server::Crons;

use super::shared_service_impl::calls;

calls! {
    Crons, |api, context|

    create_cron(pb::CreateCronRequest { name, settings, paused, dry_run }) -> pb::Cron within DEFAULT_METADATA_TIMEOUT {
        cron_to_proto(api.queues.create_cron(&context, name, settings_from_proto(settings), paused, dry_run).await?)
    }
    update_cron(pb::UpdateCronRequest { name, settings, fields, dry_run }) -> pb::Cron within DEFAULT_METADATA_TIMEOUT {
        cron_to_proto(api.queues.update_cron(&context, name, settings_from_proto(settings), fields, dry_run).await?)
    }
    pause_cron(pb::PauseCronRequest { name, paused }) -> pb::Cron within DEFAULT_METADATA_TIMEOUT {
        cron_to_proto(api.queues.pause_cron(&context, name, paused).await?)
    }
    delete_cron(pb::DeleteCronRequest { name, dry_run }) -> pb::Cron within DEFAULT_METADATA_TIMEOUT {
        cron_to_proto(api.queues.delete_cron(&context, name, dry_run).await?)
    }
    trigger_cron(pb::TriggerCronRequest { name }) -> pb::TriggerCronResponse within DEFAULT_METADATA_TIMEOUT {
        let TriggeredRecord { topic, partition, offset } = api.queues.trigger_cron(&context, name).await?;
        pb::TriggerCronResponse { topic, partition: partition.0, offset: offset.0 }
    }
    describe_cron(pb::DescribeCronRequest { name }) -> pb::Cron within DEFAULT_METADATA_TIMEOUT {
        cron_to_proto(api.queues.describe_cron(&context, name).await?)
    }
    list_crons(pb::ListCronsRequest { after }) -> pb::ListCronsResponse within DEFAULT_METADATA_TIMEOUT {
        let page = api.queues.list_crons(&context, after).await?;
        let crons = page.crons.into_iter().map(cron_to_proto).collect();
        pb::ListCronsResponse { crons, next: page.next.unwrap_or_default() }
    }
    validate_cron(pb::ValidateCronRequest { name, settings }) -> pb::CronSettings within DEFAULT_METADATA_TIMEOUT {
        settings_to_proto(api.queues.validate_cron(&context, name, settings_from_proto(settings)).await?)
    }
}

fn settings_from_proto(settings: Option<pb::CronSettings>) -> CronSettings {
    let pb::CronSettings { topic, schedule, time_zone, key, value, headers, ttl_ms, catch_up_ms } =
        settings.unwrap_or_default();
    let defaults = CronSettings::default();
    let time_zone = if time_zone.is_empty() { defaults.time_zone } else { time_zone };
    let (key, value, catch_up_ms) =
        (key.map(Vec::from), value.map(Vec::from), catch_up_ms.unwrap_or(defaults.catch_up_ms));
    CronSettings { topic, schedule, time_zone, key, value, headers, ttl_ms, catch_up_ms }
}

fn settings_to_proto(settings: CronSettings) -> pb::CronSettings {
    let CronSettings { topic, schedule, time_zone, key, value, headers, ttl_ms, catch_up_ms } = settings;
    let (key, value, catch_up_ms) = (key.map(Into::into), value.map(Into::into), Some(catch_up_ms));
    pb::CronSettings { topic, schedule, time_zone, key, value, headers, ttl_ms, catch_up_ms }
}

fn cron_to_proto(CronDescription { cron, state, next_ticks_ms }: CronDescription) -> pb::Cron {
    pb::Cron {
        name: cron.name,
        id: cron.id.to_string(),
        version: cron.version,
        settings: Some(settings_to_proto(CronSettings::clone(&cron.settings))),
        state: state.to_owned(),
        next_ticks_ms,
        last_tick_ms: cron.last_ms,
        skipped_ticks: cron.skipped,
        skip_reason: cron.skip_reason.unwrap_or_default(),
    }
}
