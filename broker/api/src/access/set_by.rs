//! The user who last set the topics or the destination of a queue, subscription or cron schedule. The name is only
//! for display: a production webhook must not stop when its author leaves.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::metadata::feature_level;
use engine::queue::{QueueDefinition, QueueSettings};
use engine::security::ResourceKind;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;

use crate::access::AccessLayer;
use crate::{Operation, RequestContext};

/// Longer names, which only a certificate or an identity provider can supply, are truncated.
const NAME_BYTES_MAX: usize = 256;
const NAMES_PER_WARNING_MAX: usize = 10;

/// The known `set_by` users, by resource name.
#[derive(Debug)]
pub struct ResourceUsers {
    /// Those of queues and subscriptions.
    pub queues: BTreeMap<String, String>,
    /// Those of cron schedules.
    pub crons: BTreeMap<String, String>,
    /// The queues that have a `rate` or a `log_topic`. They include secrets, which frontends must not reveal.
    pub queues_with_options: Vec<Arc<QueueDefinition>>,
}

impl AccessLayer {
    /// Lists the details of the queues and cron schedules that the caller may list.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_resource_details(&self, context: &RequestContext) -> Result<ResourceUsers, ApiError> {
        self.admit(context, Operation::ListResourceDetails, &[])?;
        let image = self.deps().metadata.image();
        let queues = (image.queues.values())
            .filter_map(|queue| Some((queue.name.0.clone(), queue.settings.set_by.clone()?)))
            .filter(|(name, _)| self.may_describe(context, ResourceKind::Group, name));
        let crons = (image.crons.values())
            .filter(|cron| self.may_read(context, &cron.settings.topic))
            .filter_map(|cron| Some((cron.name.clone(), cron.set_by.clone()?)));
        let with_options = (image.queues.values())
            .filter(|queue| queue.settings.rate.is_some() || queue.settings.log_topic.is_some())
            .filter(|queue| self.may_describe(context, ResourceKind::Group, &queue.name.0));
        let queues_with_options = with_options.cloned().collect();
        Ok(ResourceUsers { queues: queues.collect_map(), crons: crons.collect_map(), queues_with_options })
    }

    /// The name to store for a change by `user`, which is empty if the caller is not a user.
    pub(crate) fn storable_user_name(&self, user: &str) -> Option<String> {
        let is_supported = self.deps().metadata.image().feature_level >= feature_level::SET_BY;
        (is_supported && !user.is_empty())
            .then(|| user[..user.floor_char_boundary(NAME_BYTES_MAX)].to_owned())
    }

    /// Stores the caller's name in `settings` if their topics or destinations differ from `previous`.
    pub(crate) fn update_set_by(
        &self,
        context: &RequestContext,
        previous: &QueueSettings,
        settings: &mut QueueSettings,
    ) {
        if previous.topics != settings.topics || destinations(previous) != destinations(settings) {
            settings.set_by = self.storable_user_name(context.principal.name());
        }
    }

    /// Warns about the resources that outlive `user`. Names only those that the caller may list.
    pub(crate) fn set_by_warnings(&self, context: &RequestContext, user: &str) -> Vec<String> {
        let image = self.deps().metadata.image();
        let queues = image.queues.values().filter_map(|queue| {
            let is_visible = self.may_describe(context, ResourceKind::Group, &queue.name.0);
            Some((queue_kind(&queue.settings)?, &queue.name.0, &queue.settings.set_by, is_visible))
        });
        let crons = image.crons.values().map(|cron| {
            ("cron schedules", &cron.name, &cron.set_by, self.may_read(context, &cron.settings.topic))
        });
        let (mut names, mut has_hidden, mut has_unknown) = (BTreeMap::<_, Vec<_>>::new(), false, false);
        for (kind, name, set_by, is_visible) in queues.chain(crons) {
            match set_by {
                None => has_unknown = true,
                Some(other) if other != user => {}
                Some(_) if is_visible => names.entry(kind).or_default().push(format!("{name:?}")),
                Some(_) => has_hidden = true,
            }
        }
        let mut warnings = Vec::new();
        let start = format!("{user:?} set the topics or destination of");
        for (kind, mut names) in names {
            if names.len() > NAMES_PER_WARNING_MAX {
                let omitted = names.split_off(NAMES_PER_WARNING_MAX).len();
                names.push(format!("and {omitted} more"));
            }
            warnings.push(format!("{start} these {kind}, which remain: {}", names.join(", ")));
        }
        if has_hidden {
            warnings.push(format!("{start} resources that you may not describe, which remain"));
        }
        if has_unknown {
            warnings.push(format!(
                "some queues, subscriptions or cron schedules do not record who set their topics or destination; \
                 search the audit log for changes by {user:?}"
            ));
        }
        warnings
    }
}

fn destinations(settings: &QueueSettings) -> [Option<&String>; 2] {
    [settings.push.as_ref().map(|push| &push.url), settings.dead_letters.as_ref()]
}

/// The plural noun for a queue, or `None` if its records reach only those who may read its topics.
fn queue_kind(settings: &QueueSettings) -> Option<&'static str> {
    match settings.push {
        Some(_) if settings.target_topic().is_some() => Some("routes"),
        Some(_) => Some("webhooks"),
        None => (settings.dead_letters.is_some() || !settings.requires_topic_read()).then_some("queues"),
    }
}
