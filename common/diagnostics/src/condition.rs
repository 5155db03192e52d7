//! Health conditions: the one list from which `/health`, the cluster status, `explain` and the metrics derive.

use serde::{Deserialize, Serialize};

use crate::{Cause, Code};

/// Errors are truncated to this many characters, because conditions share a connection with heartbeats.
const MAX_ERROR_CHARS: usize = 600;

/// The health status of a component, a broker or the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum HealthLevel {
    /// Working normally.
    Healthy,
    /// Working, but needs an operator's attention.
    Degraded,
    /// Not working.
    Unhealthy,
}

impl HealthLevel {
    /// Returns the name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
        }
    }

    /// Returns the level of the most severe condition.
    #[must_use]
    pub fn from_conditions(conditions: &[HealthCondition]) -> Self {
        conditions.iter().map(|condition| condition.level).max().unwrap_or(Self::Healthy)
    }
}

/// How a broker's condition affects the health of the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ConditionScope {
    /// The level applies to the whole cluster. Equal conditions of several brokers are listed once.
    Cluster,
    /// The cluster is degraded, but a rolling restart may continue, and may be the remedy.
    Warning,
    /// The broker's view of other brokers. The cluster is degraded by it if no other condition explains it.
    Peers,
    /// The cluster ignores the condition, because it is momentary, caused by clients, or measured directly.
    Local,
    /// The cluster is degraded, because other brokers can take over.
    #[default]
    #[serde(other)]
    Broker,
}

/// One reason why a broker or the cluster is not healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HealthCondition {
    /// The kind of cause that `explain` reports, such as `replica-failed`.
    pub kind: String,
    /// The severity.
    pub level: HealthLevel,
    /// The effect on the health of the cluster.
    #[serde(default)]
    pub scope: ConditionScope,
    /// A description that needs no permission to read.
    pub message: String,
    /// The latest error, if the caller may see it.
    pub error: Option<String>,
    /// A command that fixes the problem or shows more detail.
    pub remedy: Option<String>,
    /// The broker that reported the condition about itself. Null in that broker's own report.
    pub broker: Option<u32>,
    /// The affected topic, if the caller may see it.
    pub topic: Option<String>,
    /// The affected partition of that topic.
    pub partition: Option<u32>,
}

impl HealthCondition {
    /// Creates a condition. Unauthenticated clients can read `message`, so it must not name a topic or a bucket.
    pub fn new(code: Code, level: HealthLevel, message: impl Into<String>) -> Self {
        Self {
            kind: Cause::kind_for_code(code.name()).to_owned(),
            level,
            scope: ConditionScope::Broker,
            message: message.into(),
            error: None,
            remedy: None,
            broker: None,
            topic: None,
            partition: None,
        }
    }

    /// Creates a condition with the level `Degraded`.
    pub fn degraded(code: Code, message: impl Into<String>) -> Self {
        Self::new(code, HealthLevel::Degraded, message)
    }

    /// Creates a condition with the level `Unhealthy`.
    pub fn unhealthy(code: Code, message: impl Into<String>) -> Self {
        Self::new(code, HealthLevel::Unhealthy, message)
    }

    /// Creates a condition with the level `Degraded` and the scope `Warning`.
    pub fn warning(code: Code, message: impl Into<String>) -> Self {
        Self::degraded(code, message).with_scope(ConditionScope::Warning)
    }

    /// Sets the effect on the health of the cluster.
    #[must_use]
    pub fn with_scope(self, scope: ConditionScope) -> Self {
        Self { scope, ..self }
    }

    /// Sets the latest error.
    #[must_use]
    pub fn with_error(self, error: &str) -> Self {
        Self { error: Some(error.chars().take(MAX_ERROR_CHARS).collect()), ..self }
    }

    /// Sets the command that the operator should run.
    #[must_use]
    pub fn with_remedy(self, command: impl Into<String>) -> Self {
        Self { remedy: Some(command.into()), ..self }
    }

    /// Sets the remedy to the command that lists all damage, each with the command that resolves it.
    #[must_use]
    pub fn with_scrub_remedy(self) -> Self {
        self.with_remedy("altair-cli cluster scrub --status")
    }

    /// Sets the remedy to the command that confirms the ownership of the remote objects.
    #[must_use]
    pub fn with_ownership_remedy(self) -> Self {
        self.with_remedy("altair-cli cluster confirm-ownership")
    }

    /// Sets the remedy to the command that lists the deleted topics.
    #[must_use]
    pub fn with_deleted_topics_remedy(self) -> Self {
        self.with_remedy("altair-cli topic list --deleted")
    }

    /// Sets the remedy to the command that resets or describes the cron schedule `name`.
    #[must_use]
    pub fn with_cron_remedy(self, name: &str) -> Self {
        if self.is(Code::CronAhead) {
            return self.with_remedy(format!("altair-cli cron resume {name}"));
        }
        self.with_remedy(format!("altair-cli cron describe {name}"))
    }

    /// Sets the affected topic, and optionally one of its partitions.
    #[must_use]
    pub fn with_topic(self, topic: &str, partition: Option<u32>) -> Self {
        Self { topic: Some(topic.to_owned()), partition, ..self }
    }

    /// Returns true if the condition has the kind of `code`.
    #[must_use]
    pub fn is(&self, code: Code) -> bool {
        self.kind == Cause::kind_for_code(code.name())
    }

    /// Removes everything that needs a permission to read.
    pub fn redact(&mut self) {
        (self.error, self.remedy, self.topic, self.partition) = (None, None, None, None);
    }

    /// Returns the name of the affected partition, such as `orders/7`.
    pub(crate) fn partition_name(&self) -> Option<String> {
        Some(format!("{}/{}", self.topic.as_ref()?, self.partition?))
    }

    /// Describes the condition in one line, without its remedy.
    #[must_use]
    pub fn text(&self) -> String {
        let broker = self.broker.map(|id| format!("broker {id}"));
        let subject = self.partition_name().or_else(|| self.topic.clone());
        let parts = [broker, subject, Some(self.message.clone()), self.error.clone()];
        parts.into_iter().flatten().collect::<Vec<_>>().join(": ")
    }

    /// Returns the entry for the `reasons` of the cluster status. `altair-cli` recognizes a warning by its prefix.
    #[must_use]
    pub fn reason(&self) -> String {
        let prefix = if self.scope == ConditionScope::Warning { "warning: " } else { "" };
        let remedy = self.remedy.as_ref().map(|command| format!("; next: {command}")).unwrap_or_default();
        format!("{prefix}{}{remedy}", self.text())
    }
}
