//! Creates, updates, pauses and deletes queues.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine::metadata::command::{Command, SerializedQueue};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::queue::{
    PauseInfo, PushSettings, QueueDefinition, QueueId, QueueSettings, Secret, SigningSecret,
    WebhookConnectionOptions,
};
use engine::security::{AclOperation, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::topic_name::INTERNAL_PREFIX;
use wire::topic_pattern::TopicPattern;

use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::queues::request_response_types::{
    DeleteQueueRequest, PauseQueueRequest, PutQueueRequest, QueueDescription, QueueSettingsUpdate,
    RotateSecretRequest,
};
use crate::queues::{QueueLayer, WebhookAttempt, validate_settings, validate_target_topics};
use crate::topics::key_order;
use crate::{ClaimKind, Operation, RequestContext};

/// How long to wait for the partition leaders to initialize a new queue. Leaders that miss this initialize it
/// when they return.
pub(crate) const INIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between checks of whether the leaders have initialized a queue.
const INIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Length of a new signing key, in bytes.
const SIGNING_KEY_BYTES: usize = 32;

/// Warns about a queue for workers that never gives up on a record.
fn endless_retry_warning(settings: &QueueSettings) -> Option<String> {
    (settings.push.is_none() && !settings.allows_reject() && settings.ttl_ms.is_none()).then(|| {
        "a record that its handler rejects is retried forever; set the queue's dead-letter topic or \
         discard option"
            .to_owned()
    })
}

impl QueueLayer {
    /// Creates a queue and waits briefly for the partition leaders to initialize it. Records written to an
    /// initialized partition are delivered by the queue, whatever its start position.
    ///
    /// # Errors
    /// `GroupModeDiffers` if a group with this name exists; `NoDeadLetterTopic`, `InvalidFilter`,
    /// `InvalidEndpoint` or `InvalidRequest` for invalid settings; `OutcomeUnknown`.
    pub fn create_queue(
        &self,
        context: &RequestContext,
        request: PutQueueRequest,
    ) -> BoxFuture<'_, Result<QueueDescription, ApiError>> {
        let admitted = self.access.admit(context, Operation::CreateQueue, &[&request.name]);
        self.create_queue_inner(context, admitted, None, request)
    }

    /// Creates a queue in the paused state. It delivers no records until it is resumed.
    ///
    /// # Errors
    /// Same as [`QueueLayer::create_queue`].
    pub fn create_paused_queue(
        &self,
        context: &RequestContext,
        request: PutQueueRequest,
    ) -> BoxFuture<'_, Result<QueueDescription, ApiError>> {
        let reason = match context.principal {
            crate::Principal::Broker => "its topics are being mirrored".to_owned(),
            _ => "it was restored from a backup".to_owned(),
        };
        let admitted = self.access.admit(context, Operation::CreatePausedQueue, &[&request.name]);
        self.create_queue_inner(context, admitted, Some(reason), request)
    }

    fn create_queue_inner(
        &self,
        context: &RequestContext,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        paused: Option<String>,
        request: PutQueueRequest,
    ) -> BoxFuture<'_, Result<QueueDescription, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(admitted, async move {
            let name = validate_settings::new_queue_name(&request.name)?;
            self.require_queue_support(deadline).await?;
            let image = self.access.deps().metadata.image();
            // A queue that is restored from a backup keeps its stored filter.
            let filter = request.update.filter.clone();
            let filter = filter.filter(|text| paused.is_some() && engine::queue::Filter::parse(text).is_ok());
            let defaults = QueueSettings { filter, ..QueueSettings::default() };
            let push = request.update.push.clone().unwrap_or_default();
            let mut settings = self.updated_settings(&context, &image, &defaults, request.update, true)?;
            self.authorize_settings(&context, &image, &request.name, &settings)?;
            self.require_settings_support(&settings, deadline).await?;
            self.check_route(&request.name, &settings, deadline).await?;
            self.set_secret(&mut settings, push.secret)?;
            let new_secrets = self.ensure_secret(&mut settings);
            settings.paused = paused.map(|reason| PauseInfo { reason, since_ms: self.access.now_ms() });
            let id = QueueId(self.access.deps().env.random.uuid());
            let queue = QueueDefinition { id, name, version: 1, created_ms: self.access.now_ms(), settings };
            let warning = self.check_endpoint(&queue, push.allows_unresolved_host).await?;
            let warning = warning.or_else(|| endless_retry_warning(&queue.settings));
            if request.dry_run {
                let is_taken = image.queues.contains_key(&queue.name)
                    || image.consumer_groups.get(&queue.name).is_some();
                if is_taken {
                    return Err(ApiError::new(
                        ErrorCode::GroupModeDiffers,
                        format!("group {:?} already exists", request.name),
                    ));
                }
                return Ok(self.describe_change(Arc::new(queue), false, warning));
            }
            let queue = self.put_queue(queue, deadline).await?;
            self.wait_until_initialized(&queue, deadline.min(Instant::now() + INIT_TIMEOUT)).await;
            Ok(self.describe_change(queue, new_secrets, warning))
        })
    }

    /// Updates the settings of a queue.
    ///
    /// # Errors
    /// Same as [`QueueLayer::create_queue`], plus `UnknownGroup`, and `Conflict` if the queue is updated
    /// concurrently.
    pub fn update_queue(
        &self,
        context: &RequestContext,
        request: PutQueueRequest,
    ) -> BoxFuture<'_, Result<QueueDescription, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::UpdateQueue, &[&request.name]),
            async move {
                let current = self.find_user_queue(&request.name, deadline).await?;
                let image = self.access.deps().metadata.image();
                let push = request.update.push.clone().unwrap_or_default();
                let mut settings =
                    self.updated_settings(&context, &image, &current.settings, request.update, false)?;
                self.authorize_settings(&context, &image, &request.name, &settings)?;
                self.require_settings_support(&settings, deadline).await?;
                self.check_route(&request.name, &settings, deadline).await?;
                self.set_secret(&mut settings, push.secret)?;
                let new_secrets = self.ensure_secret(&mut settings);
                let queue = QueueDefinition { version: current.version + 1, settings, ..(*current).clone() };
                let warning = self.check_endpoint(&queue, push.allows_unresolved_host).await?;
                if request.dry_run {
                    return Ok(self.describe_change(Arc::new(queue), false, warning));
                }
                Ok(self.describe_change(self.put_queue(queue, deadline).await?, new_secrets, warning))
            },
        )
    }

    fn updated_settings(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        previous: &QueueSettings,
        mut update: QueueSettingsUpdate,
        is_new: bool,
    ) -> Result<QueueSettings, ApiError> {
        let source_set_by = update.source_set_by.take();
        let mut settings = validate_settings::apply_update(image, previous.clone(), update, is_new)?;
        match source_set_by {
            Some(user) => settings.set_by = self.access.storable_user_name(&user),
            None => self.access.update_set_by(context, previous, &mut settings),
        }
        Ok(settings)
    }

    fn describe_change(
        &self,
        queue: Arc<QueueDefinition>,
        new_secrets: bool,
        warning: Option<String>,
    ) -> QueueDescription {
        let mut warnings = key_order::queue_warnings(&self.access.deps().metadata.image(), &queue.settings);
        warnings.extend(warning);
        QueueDescription { warnings, ..QueueDescription::from_queue(queue, new_secrets) }
    }

    /// Deletes a queue and its acknowledgement state. The records remain in their topics.
    ///
    /// # Errors
    /// `UnknownGroup`; `GroupNotEmpty` if it has share consumers, which would create it again;
    /// `OutcomeUnknown`.
    pub fn delete_queue(
        &self,
        context: &RequestContext,
        request: DeleteQueueRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let (deadline, owner) = (context.deadline, context.required_owner.clone());
        self.access.run_admitted(
            self.access
                .admit(context, Operation::DeleteQueue, &[&request.name])
                .map(|audit| audit.unless_dry_run(request.dry_run)),
            async move {
                let queue = self.find_user_queue(&request.name, deadline).await?;
                self.access.check_owner(owner.as_deref(), &ClaimKind::Queue.named(&request.name))?;
                let expects_members = request.if_unused || queue.settings.auto_created;
                self.require_no_members(&queue, expects_members, deadline).await?;
                if request.if_unused {
                    self.require_no_leases(&queue, deadline).await?;
                }
                if !request.dry_run {
                    self.save_group_config(&queue, deadline).await?;
                    self.access
                        .propose_metadata(
                            Command::DropQueue { name: queue.name.clone(), id: queue.id },
                            deadline,
                        )
                        .await?;
                }
                Ok(())
            },
        )
    }

    /// Pauses or resumes a queue. Records that are already leased can still be settled while it is paused.
    ///
    /// # Errors
    /// Same as [`QueueLayer::update_queue`].
    pub fn pause_queue(
        &self,
        context: &RequestContext,
        request: PauseQueueRequest,
    ) -> BoxFuture<'_, Result<QueueDescription, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::PauseQueue, &[&request.name]),
            async move {
                let queue = self.find_user_queue(&request.name, deadline).await?;
                let reason = request.paused.then(|| "paused by a user".to_owned());
                let queue = self.set_paused(&queue, reason, deadline).await?;
                Ok(self.redact_endpoint(&context, QueueDescription::from_queue(queue, false)))
            },
        )
    }

    /// Pauses a webhook subscription because its endpoint is gone.
    ///
    /// # Errors
    /// Same as [`QueueLayer::update_queue`].
    pub fn pause_push_queue(
        &self,
        queue: &Arc<QueueDefinition>,
        reason: String,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let queue = queue.clone();
        Box::pin(async move {
            let deadline = Instant::now() + crate::DEFAULT_METADATA_TIMEOUT;
            self.set_paused(&queue, Some(reason), deadline).await.map(drop)
        })
    }

    async fn set_paused(
        &self,
        current: &Arc<QueueDefinition>,
        reason: Option<String>,
        deadline: Instant,
    ) -> Result<Arc<QueueDefinition>, ApiError> {
        if current.settings.paused.is_some() == reason.is_some() {
            return Ok(current.clone());
        }
        let paused = reason.map(|reason| PauseInfo { reason, since_ms: self.access.now_ms() });
        let settings = QueueSettings { paused, ..current.settings.clone() };
        self.put_queue(
            QueueDefinition { version: current.version + 1, settings, ..(**current).clone() },
            deadline,
        )
        .await
    }

    /// Adds a new signing secret for webhook requests. The previous secrets stay valid for the overlap
    /// period.
    ///
    /// # Errors
    /// Same as [`QueueLayer::update_queue`]; `InvalidRequest` if the queue has no webhook endpoint.
    pub fn rotate_secret(
        &self,
        context: &RequestContext,
        request: RotateSecretRequest,
    ) -> BoxFuture<'_, Result<QueueDescription, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::RotateSecret, &[&request.name]),
            async move {
                let current = self.find_user_queue(&request.name, deadline).await?;
                let mut queue = QueueDefinition { version: current.version + 1, ..(*current).clone() };
                let has_secrets = queue.settings.target_topic().is_none();
                let push = queue.settings.push.as_mut().filter(|_| has_secrets);
                let push = push.ok_or_else(|| no_endpoint_error(&request.name))?;
                self.add_secret(push, self.new_secret(), request.overlap);
                let rotated = QueueDescription::from_queue(self.put_queue(queue, deadline).await?, true);
                let owners = self.access.owner_warning(&[ClaimKind::Queue.named(&request.name)]);
                Ok(QueueDescription { warnings: Vec::from_iter(owners), ..rotated })
            },
        )
    }

    /// Sends a synthetic test record to the webhook endpoint of a queue.
    ///
    /// # Errors
    /// `UnknownGroup`; `InvalidRequest` if the queue has no webhook endpoint. Endpoint failures are reported
    /// in the returned attempt.
    pub fn test_endpoint(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<WebhookAttempt, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(self.access.admit(context, Operation::TestEndpoint, &[&name]), async move {
            let queue = self.find_user_queue(&name, deadline).await?;
            match self.registry.pusher().filter(|_| queue.settings.is_webhook()) {
                Some(pusher) => Ok(pusher.test(queue).await),
                None => Err(no_endpoint_error(&name)),
            }
        })
    }

    /// Looks up a user-created queue. Internal queues are reported as not found.
    pub(crate) async fn find_user_queue(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Arc<QueueDefinition>, ApiError> {
        let queue = self.resolve_queue(name, deadline).await?;
        if queue.name.0.starts_with(INTERNAL_PREFIX) {
            Err(validate_settings::queue_not_found(name))
        } else {
            Ok(queue)
        }
    }

    /// Stores a queue in the metadata. The local metadata image includes it when this returns.
    pub(super) async fn put_queue(
        &self,
        queue: QueueDefinition,
        deadline: Instant,
    ) -> Result<Arc<QueueDefinition>, ApiError> {
        let stored = SerializedQueue::new(&queue);
        let stored = stored.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        self.access.propose_metadata(Command::PutQueue(stored), deadline).await?;
        Ok(Arc::new(queue))
    }

    /// Returns a warning if the host does not resolve and that is allowed.
    async fn check_endpoint(
        &self,
        queue: &QueueDefinition,
        allows_unresolved_host: bool,
    ) -> Result<Option<String>, ApiError> {
        match (&queue.settings.push, self.registry.pusher()) {
            (None, _) => Ok(None),
            _ if queue.settings.target_topic().is_some() => Ok(None),
            (Some(_), Some(pusher)) => match pusher.check(queue).await? {
                Some(error) if !allows_unresolved_host => {
                    Err(ApiError::new(ErrorCode::InvalidEndpoint, error)
                        .hint("correct the host name, or create its DNS record first"))
                }
                warning => Ok(warning),
            },
            (Some(_), None) => {
                Err(ApiError::new(ErrorCode::NotSupported, "this broker does not support webhook delivery"))
            }
        }
    }

    async fn check_route(
        &self,
        name: &str,
        settings: &QueueSettings,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if settings.target_topic().is_none() {
            // A dead-letter topic can also create a cycle.
            return validate_target_topics::check_targets(
                &self.access.deps().metadata.image(),
                name,
                settings,
            );
        }
        let unsupported = "routes (subscriptions that copy records to another topic) are not available \
            until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::ROUTES, unsupported, deadline).await?;
        // The target topic or another route may have just been created through another broker. A failed
        // refresh is ignored, because the change cannot be committed without a quorum anyway.
        let metadata = &self.access.deps().metadata;
        drop(metadata.refresh(deadline.min(Instant::now() + INIT_TIMEOUT)).await);
        validate_target_topics::check_targets(&metadata.image(), name, settings)
    }

    /// Generates a signing secret if the queue has a webhook endpoint without one. Returns true if it did.
    fn ensure_secret(&self, settings: &mut QueueSettings) -> bool {
        let is_webhook = settings.target_topic().is_none();
        let push = settings.push.as_mut().filter(|push| is_webhook && push.secrets.is_empty());
        push.map(|push| push.secrets = vec![self.new_secret()]).is_some()
    }

    fn new_secret(&self) -> SigningSecret {
        let uuid = || self.access.deps().env.random.uuid().into_bytes();
        let key = [uuid(), uuid()].concat();
        debug_assert_eq!(
            key.len(),
            SIGNING_KEY_BYTES,
            "the signing key must be as long as the output of the hash function"
        );
        SigningSecret { secret: Secret(format!("whsec_{}", STANDARD.encode(key))), until_ms: None }
    }

    /// Fails until all brokers support queues.
    pub(crate) async fn require_queue_support(&self, deadline: Instant) -> Result<(), ApiError> {
        self.access
            .require_feature_level(
                feature_level::QUEUES,
                "queues are not available until the cluster upgrade is finalized",
                deadline,
            )
            .await
    }

    /// Fails if some brokers do not support one of the settings yet and would drop it.
    async fn require_settings_support(
        &self,
        settings: &QueueSettings,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        // The patterns name every field, because each new setting needs a check here.
        let QueueSettings {
            topics: _,
            mode: _,
            start: _,
            next_group: _,
            lease_ms: _,
            max_attempts: _,
            backoff: _,
            ttl_ms: _,
            dead_letters: _,
            filter: _,
            paused: _,
            push,
            discard,
            auto_created: _,
            next_group_by_topic: _,
            origin: _,
            inherits_topic_read,
            set_by: _,
            rate,
            log_topic,
        } = settings;
        if rate.is_some() {
            let unsupported = "only subscriptions can have a rate, and only per second, until the cluster upgrade is \
                finalized";
            self.access.require_feature_level(feature_level::QUEUE_RATES, unsupported, deadline).await?;
        }
        if log_topic.is_some() {
            let unsupported = "delivery logs are not available until the cluster upgrade is finalized";
            self.access.require_feature_level(feature_level::DELIVERY_LOG, unsupported, deadline).await?;
        }
        if *inherits_topic_read {
            let unsupported = "a copied queue cannot require permission to read its topics until the cluster \
                upgrade is finalized";
            self.access
                .require_feature_level(feature_level::INHERITED_TOPIC_READ, unsupported, deadline)
                .await?;
        }
        if *discard {
            let unsupported =
                "queues that discard records are not available until the cluster upgrade is finalized";
            self.access.require_feature_level(feature_level::SHARE_GROUPS, unsupported, deadline).await?;
        }
        let Some(push) = push else { return Ok(()) };
        let PushSettings { url: _, secrets: _, headers: _, batch: _, rate: _, timeout_ms: _, terms, decode } =
            push;
        if *decode {
            let unsupported =
                "the webhook option decode is not available until the cluster upgrade is finalized";
            self.access.require_feature_level(feature_level::WEBHOOK_DECODING, unsupported, deadline).await?;
        }
        let WebhookConnectionOptions { max_in_flight: _, connect_timeout_ms: _, probe_every_ms: _ } = terms;
        if terms.is_default() {
            return Ok(());
        }
        let unsupported = "the webhook options max_in_flight, connect_timeout and probe_every are not \
            available until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::PUSH_CONNECTION_OPTIONS, unsupported, deadline).await
    }

    /// Authorizes the settings of a queue. A queue exposes its topics to its workers, so the caller needs
    /// permission to read them, to write to the dead-letter, target and log topics, and to manage the subscription
    /// if there is one.
    pub(super) fn authorize_settings(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        name: &str,
        settings: &QueueSettings,
    ) -> Result<(), ApiError> {
        self.authorize_topics(context, image, settings)?;
        let targets =
            [settings.dead_letters.as_deref(), settings.target_topic(), settings.log_topic.as_deref()];
        for target in targets.into_iter().flatten() {
            self.access.check_permission(context, (AclOperation::Write, ResourceKind::Topic), &[target])?;
        }
        if settings.push.as_ref().is_some_and(|push| push.decode) {
            let covered = image.covered_topics(&settings.topics);
            for topic in covered.into_iter().map(|topic| &topic.name).chain(&settings.topics.topics) {
                let (key, value) = (format!("{topic}-key"), format!("{topic}-value"));
                self.access.check_permission(
                    context,
                    (AclOperation::Read, ResourceKind::Subject),
                    &[&key, &value],
                )?;
            }
        }
        match settings.push {
            Some(_) => self.access.check_permission(
                context,
                (AclOperation::Alter, ResourceKind::Subscription),
                &[name],
            ),
            None => Ok(()),
        }
    }

    /// Fails unless the caller may read all topics of a queue.
    pub(super) fn authorize_topics(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        settings: &QueueSettings,
    ) -> Result<(), ApiError> {
        if !self.access.is_security_enabled() {
            return Ok(());
        }
        let covered = image.covered_topics(&settings.topics);
        let topics = covered.into_iter().map(|topic| topic.name.as_str());
        let topics = topics.chain(settings.topics.topics.iter().map(String::as_str));
        self.access.authorize_topics_and_patterns(
            context,
            topics,
            settings.topics.patterns.iter().map(TopicPattern::as_str),
        )
    }

    /// Waits until all partition leaders have initialized the queue, or until the deadline.
    pub(crate) async fn wait_until_initialized(&self, queue: &QueueDefinition, until: Instant) {
        loop {
            let status = self.partition_statuses(queue, until).await;
            let image = self.access.deps().metadata.image();
            let topics = image.covered_topics(&queue.settings.topics);
            let partitions: usize = topics.into_iter().map(|topic| topic.partitions.len()).sum();
            let initialized = status.values().filter(|status| status.is_initialized).count();
            if initialized >= partitions || Instant::now() + INIT_POLL_INTERVAL >= until {
                return;
            }
            tokio::time::sleep(INIT_POLL_INTERVAL).await;
        }
    }
}

fn no_endpoint_error(name: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, format!("queue {name:?} has no webhook endpoint"))
        .hint("use a webhook subscription: a queue that has a URL")
}

impl QueueDescription {
    /// Creates a description that contains only the queue's settings, without status.
    pub(crate) fn from_queue(queue: Arc<QueueDefinition>, new_secrets: bool) -> Self {
        Self {
            queue,
            new_secrets,
            partitions: Vec::new(),
            endpoint: None,
            dead_letter_count: 0,
            warnings: Vec::new(),
            members: Vec::new(),
        }
    }
}
