//! Tells a backup, an export or a mirror whether ACLs have filtered the lists that it copies.

use std::collections::BTreeSet;

use engine::partition::run_blocking_in_place;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::topic_name::{INTERNAL_PREFIX, is_internal};
use wire::topic_pattern::TopicPattern;

use crate::backup::BackupLayer;
use crate::backup::group_offsets::has_position;
use crate::{Operation, RequestContext, invalid};

/// Bounds the work of one request, which compares each pattern with each topic.
const MAX_PATTERNS: usize = 1_000;

/// The kinds of resources that ACLs hide from a caller.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HiddenResources {
    /// Topics. For a pattern, this depends only on the ACLs, so that it does not reveal which names exist.
    pub topics: bool,
    /// Consumer groups with a position in a selected topic that the caller may read.
    pub groups: bool,
    /// Queues and subscriptions of such a topic, or of any topic if the whole cluster is selected.
    pub queues: bool,
    /// Schema subjects.
    pub subjects: bool,
    /// Cron schedules, if the whole cluster is selected.
    pub crons: bool,
}

impl BackupLayer {
    /// Reports what the caller cannot copy along with `topics`, which are names or patterns. An empty list
    /// selects the whole cluster.
    ///
    /// # Errors
    /// Fails if a pattern is invalid, or if there are too many.
    pub fn find_hidden_resources(
        &self,
        context: &RequestContext,
        topics: Vec<String>,
        excluded_groups: BTreeSet<String>,
    ) -> BoxFuture<'_, Result<HiddenResources, ApiError>> {
        let admitted = self.access.admit(context, Operation::FindHiddenResources, &[]);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            if !self.access.is_security_enabled() {
                return Ok(HiddenResources::default());
            }
            let (patterns, names): (BTreeSet<_>, BTreeSet<_>) =
                topics.into_iter().partition(|text| TopicPattern::is_pattern(text));
            if patterns.len() > MAX_PATTERNS {
                let message = format!("the request has more than {MAX_PATTERNS} topic patterns");
                return Err(invalid(&message, "use fewer, wider patterns"));
            }
            let patterns =
                patterns.iter().map(|text| TopicPattern::parse(text)).collect::<Result<Vec<_>, _>>()?;
            self.access.deps().metadata.refresh(context.deadline).await?;
            Ok(run_blocking_in_place(|| self.hidden_from(&context, &names, &patterns, &excluded_groups)))
        })
    }

    fn hidden_from(
        &self,
        context: &RequestContext,
        names: &BTreeSet<String>,
        patterns: &[TopicPattern],
        excluded_groups: &BTreeSet<String>,
    ) -> HiddenResources {
        let image = self.access.deps().metadata.image();
        let is_whole_cluster = names.is_empty() && patterns.is_empty();
        let is_denied = |operation, name: &str| !self.access.is_allowed(context, operation, name);
        let is_omitted =
            |operation, name: &str| !excluded_groups.contains(name) && is_denied(operation, name);
        let selected = Vec::from_iter(image.live_topics().filter(|topic| {
            (is_whole_cluster && !is_internal(&topic.name))
                || names.contains(&topic.name)
                || patterns.iter().any(|pattern| pattern.matches(&topic.name))
        }));
        let readable = selected.iter().filter(|topic| self.access.may_read(context, &topic.name));
        let readable = readable.map(|topic| (topic.id, topic.name.clone())).collect_map();
        let topics = if is_whole_cluster {
            selected.iter().any(|topic| is_denied(Operation::DescribeTopics, &topic.name))
        } else {
            patterns.iter().any(|pattern| !self.access.may_read_pattern(context, pattern.as_str()))
        };
        let groups = image.consumer_groups.all().iter().any(|(id, entry)| {
            has_position(&image, id, entry, &readable) && is_omitted(Operation::FetchOffsets, &id.0)
        });
        let queues = image.queues.values().any(|queue| {
            !queue.name.0.starts_with(INTERNAL_PREFIX)
                && is_omitted(Operation::ListQueues, &queue.name.0)
                && (is_whole_cluster || readable.values().any(|name| queue.settings.topics.covers(name)))
        });
        let subjects = (image.schemas.subjects("", ""))
            .any(|(name, subject)| !subject.versions.is_empty() && is_denied(Operation::ListSchemas, name));
        let crons = is_whole_cluster
            && image.crons.values().any(|cron| is_denied(Operation::ListCrons, &cron.settings.topic));
        HiddenResources { topics, groups, queues, subjects, crons }
    }
}
