//! The requests that delete subjects and that read and change the registry's settings.

use engine::metadata::feature_level::{CONFLUENT_POLICIES, SCHEMA_CONFIG_FLAGS};
use engine::schema::{
    CompatibilityPolicy, ConfigFlags, DeleteVersions, RegistryMode, SchemaCommand, SchemaReply,
    SettingsChange,
};
use engine::security::{AclOperation, CLUSTER_RESOURCE, ResourceKind, WILDCARD};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;

use crate::schemas::types::{ScopeSettings, validate_subject};
use crate::schemas::{SchemaLayer, unexpected_reply};
use crate::{Operation, Principal, RequestContext};

impl SchemaLayer {
    /// Deletes a subject or one of its versions, and returns the affected version numbers.
    ///
    /// # Errors
    /// `UnknownSchema`, `SchemaConflict`, or any error of a metadata change.
    pub fn delete_subject(
        &self,
        context: &RequestContext,
        request: DeleteVersions,
    ) -> BoxFuture<'_, Result<Vec<u32>, ApiError>> {
        let admitted = self.access.admit(context, Operation::DeleteSubject, &[&request.subject]);
        let owner = context.required_owner.clone();
        let (deadline, writable) = (context.deadline, self.check_not_mirrored(context));
        self.access.run_admitted(admitted, async move {
            writable?;
            validate_subject(&request.subject)?;
            self.access.check_owner(owner.as_deref(), &crate::ClaimKind::Subject.named(&request.subject))?;
            match self.change(SchemaCommand::Delete(request), deadline).await? {
                SchemaReply::Deleted(versions) => Ok(versions),
                _ => Err(unexpected_reply()),
            }
        })
    }

    /// Returns the settings of a subject, or the global settings, which need no permission on any subject.
    ///
    /// # Errors
    /// `NoQuorum` if the subject has no settings of its own in a registry that may be stale.
    pub fn schema_settings(
        &self,
        context: &RequestContext,
        subject: Option<String>,
    ) -> BoxFuture<'_, Result<ScopeSettings, ApiError>> {
        let admitted =
            self.access.admit(context, Operation::GetSchemaSettings, subject.as_deref().as_slice());
        let deadline = context.deadline;
        self.access.run_admitted(admitted, async move {
            subject.as_deref().map(validate_subject).transpose()?;
            let refreshed = self.refresh(deadline).await;
            let settings = ScopeSettings::new(&self.image().schemas, subject.as_deref());
            if subject.is_some() && settings.own == Default::default() {
                refreshed?;
            }
            Ok(settings)
        })
    }

    /// Changes the settings of a subject or the global settings, and returns the new ones. The global settings and
    /// the import mode, which lets a client choose ids, require the permission to alter the cluster.
    ///
    /// # Errors
    /// `SchemaConflict`, or any error of a metadata change.
    pub fn alter_schema_settings(
        &self,
        context: &RequestContext,
        change: SettingsChange,
        flags: ConfigFlags,
    ) -> BoxFuture<'_, Result<ScopeSettings, ApiError>> {
        let admitted =
            self.access.admit(context, Operation::AlterSchemaSettings, change.subject.as_deref().as_slice());
        let admitted = admitted.and_then(|audit| {
            if change.subject.is_none() || change.set.mode == Some(RegistryMode::Import) {
                let alter_cluster = (AclOperation::Alter, ResourceKind::Cluster);
                if let Some((_, error)) =
                    self.access.first_denied(context, alter_cluster, &[CLUSTER_RESOURCE])
                {
                    let name = change.subject.as_deref().unwrap_or(WILDCARD);
                    self.access.audit_denial(context, Operation::AlterSchemaSettings, name, &error);
                    return Err(error);
                }
            }
            Ok(audit)
        });
        let (deadline, writable) = (context.deadline, self.check_not_mirrored(context));
        self.access.run_admitted(admitted, async move {
            writable?;
            let subject = change.subject.clone();
            subject.as_deref().map(validate_subject).transpose()?;
            if matches!(
                change.set.policy,
                Some(CompatibilityPolicy::Confluent | CompatibilityPolicy::ConfluentLenient)
            ) {
                let message =
                    "this compatibility policy is not available until the cluster upgrade is finalized";
                self.access.require_feature_level(CONFLUENT_POLICIES, message, deadline).await?;
            }
            // The flags have no effect, so they are dropped while older brokers could not decode them.
            let stores_flags = flags != ConfigFlags::default()
                && self.access.require_feature_level(SCHEMA_CONFIG_FLAGS, "", deadline).await.is_ok();
            let command = if stores_flags {
                SchemaCommand::ConfigureWithFlags(change, flags)
            } else {
                SchemaCommand::Configure(change)
            };
            self.change(command, deadline).await?;
            Ok(ScopeSettings::new(&self.image().schemas, subject.as_deref()))
        })
    }

    /// Fails while a mirror copies the registry, unless the caller is the broker, which does the copying.
    pub(super) fn check_not_mirrored(&self, context: &RequestContext) -> Result<(), ApiError> {
        if context.principal == Principal::Broker {
            return Ok(());
        }
        Ok(self.image().mirrors.check_schemas_writable()?)
    }

    async fn change(&self, command: SchemaCommand, deadline: Instant) -> Result<SchemaReply, ApiError> {
        // Without a quorum this fails early, and with a definite error.
        self.refresh(deadline).await?;
        let reply = self.propose(command, deadline).await?;
        self.wait_for_propagation().await;
        Ok(reply)
    }
}
