//! Export and import of users, API keys, ACLs and quotas, for backups and mirrors.

use std::collections::BTreeMap;
use std::future::ready;

use engine::metadata::command::SecurityEntryWrite;
use engine::metadata::feature_level;
use engine::metadata::secret_text::SecretText;
use engine::security::{CLUSTER_RESOURCE, ROLE_PREFIX, SecurityEntry, key_digest, user_path};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::access::auth::authorize::effective_roles;
use crate::access::auth::user_import_plan::{
    MARK_PREFIX, ProtectedAdmins, UserImportPlan, is_portable, parse,
};
use crate::{Operation, RequestContext};

/// The size at which the writes of an import are split into another metadata command.
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of paths in the audit entry of an import.
pub(crate) const MAX_AUDITED_PATHS: usize = 500;
/// The security entry with the ids of the clusters from which the source of this cluster's users copies its own,
/// separated by spaces. An export has it in `origins`.
pub(crate) const UPSTREAM_PATH: &str = "upstream-clusters";

/// The users, API keys, ACLs and quotas of a cluster.
#[derive(Debug, Clone, Default)]
pub struct UserExport {
    /// A digest of `entries` and `origins`.
    pub version: String,
    /// The stored entries by path.
    pub entries: BTreeMap<String, SecretText>,
    /// For each path that a mirror has copied, the id of its source cluster.
    pub origins: BTreeMap<String, String>,
    /// The id of the exporting cluster.
    pub cluster_id: String,
    /// The id of the cluster whose users the exporting cluster mirrors, or empty.
    pub upstream_cluster: String,
}

impl UserExport {
    /// The ids of the clusters whose users the exporting cluster mirrors, directly or through other clusters.
    pub fn upstream_clusters(&self) -> impl Iterator<Item = &str> {
        let lists = std::iter::once(&self.upstream_cluster).chain(self.origins.get(UPSTREAM_PATH));
        lists.flat_map(|ids| ids.split_whitespace())
    }
}

/// A request to restore exported entries.
#[derive(Debug, Clone, Default)]
pub struct ImportUsersRequest {
    /// The entries by path.
    pub entries: BTreeMap<String, SecretText>,
    /// True to replace existing entries that differ.
    pub overwrite: bool,
    /// True to report the result without changing anything.
    pub dry_run: bool,
}

/// The result of an import.
#[derive(Debug, Clone)]
pub struct UserImportResult {
    /// The paths that were written.
    pub imported: Vec<String>,
    /// The reason for each path that was not imported.
    pub skipped: BTreeMap<String, String>,
}

impl AccessLayer {
    /// Returns the current users with their hashed credentials, the ACLs and the quotas. If `known_version` is
    /// current, the export is empty and is not audited, so that a mirror can poll.
    ///
    /// # Errors
    /// `NoQuorum`.
    pub fn export_users(
        &self,
        context: &RequestContext,
        known_version: String,
    ) -> BoxFuture<'_, Result<UserExport, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::ExportUsers, &[CLUSTER_RESOURCE]);
        Box::pin(async move {
            let audit = admitted?;
            // A stale export would bring revoked credentials back.
            self.require_current_metadata(deadline).await?;
            let export = self.build_export();
            if export.version == known_version {
                return Ok(UserExport { entries: BTreeMap::new(), origins: BTreeMap::new(), ..export });
            }
            self.run_admitted(Ok(audit), ready(Ok(export))).await
        })
    }

    fn build_export(&self) -> UserExport {
        let image = self.deps().metadata.image();
        let (mut entries, mut origins) = (BTreeMap::new(), BTreeMap::new());
        for (path, text) in image.security_entries.iter() {
            if let Some(path) = path.strip_prefix(MARK_PREFIX) {
                origins.insert(path.to_owned(), text.0.clone());
            } else if path == UPSTREAM_PATH && image.mirrors.user_owner().is_some() {
                origins.insert(path.clone(), text.0.clone());
            } else if is_portable(path, Some(text)) {
                entries.insert(path.clone(), text.clone());
            }
        }
        UserExport {
            version: key_digest(&serde_json::json!([entries, origins]).to_string()),
            entries,
            origins,
            cluster_id: image.cluster_id.to_string(),
            upstream_cluster: image
                .mirrors
                .user_owner()
                .map(|mirror| mirror.source_cluster.clone())
                .unwrap_or_default(),
        }
    }

    /// Adds the exported entries that this cluster lacks. The caller keeps its credentials and stays an
    /// administrator. After a failure, the same request imports the remaining entries.
    ///
    /// # Errors
    /// `Conflict` if an entry is modified concurrently; or any error of a metadata change.
    pub fn import_users(
        &self,
        context: &RequestContext,
        request: ImportUsersRequest,
    ) -> BoxFuture<'_, Result<UserImportResult, ApiError>> {
        let admitted = self.admit(context, Operation::ImportUsers, &[CLUSTER_RESOURCE]);
        let (context, deadline) = (context.clone(), context.deadline);
        Box::pin(async move {
            let audit = admitted?;
            // Older brokers would ignore some kinds of ACL.
            let message = "users cannot be restored until the cluster upgrade is finalized";
            self.require_feature_level(feature_level::CONFIG_ACLS, message, deadline).await?;
            self.require_current_metadata(deadline).await?;
            let (image, caller) = (self.deps().metadata.image(), self.protected_caller(&context, &request));
            let plan = UserImportPlan::for_restore(
                &image.security_entries,
                &request.entries,
                &caller,
                request.overwrite,
            )
            .for_level(image.feature_level);
            let written = plan.steps().flatten().filter(|write| write.text.is_some());
            let imported: Vec<String> = written.map(|write| write.key.clone()).collect();
            if !request.dry_run {
                // Credentials are written last, and matter most to an auditor.
                let audit =
                    audit.with_resources(self, imported.iter().rev().take(MAX_AUDITED_PATHS).cloned());
                self.run_admitted(Ok(audit), self.commit_import(&plan, deadline)).await?;
            }
            Ok(UserImportResult { imported, skipped: plan.skipped })
        })
    }

    fn protected_caller(&self, context: &RequestContext, request: &ImportUsersRequest) -> ProtectedAdmins {
        let (security, name) = (self.security(), context.principal.name());
        let mut caller = ProtectedAdmins { principals: [name.to_owned()].into(), host: context.host };
        caller.principals.extend(effective_roles(&security, context).into_owned());
        // A caller with a certificate or an OIDC token gains the roles of an imported user with its name.
        if !security.users.contains_key(name)
            && let Some(SecurityEntry::User(user)) = request.entries.get(&user_path(name)).and_then(parse)
        {
            caller.principals.extend(user.roles.iter().map(|role| format!("{ROLE_PREFIX}{role}")));
        }
        caller
    }

    /// Commits the writes of a plan in order, in as few commands as their size allows.
    pub(crate) async fn commit_import(
        &self,
        plan: &UserImportPlan,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        for batch in split_into_batches(plan) {
            self.commit_security_changes(batch, deadline).await.map_err(|error| match error.code {
                ErrorCode::UserExists | ErrorCode::UnknownUser => {
                    ApiError::new(ErrorCode::Conflict, "users, ACLs or quotas were modified concurrently")
                }
                _ => error,
            })?;
        }
        Ok(())
    }
}

fn split_into_batches(plan: &UserImportPlan) -> Vec<Vec<SecurityEntryWrite>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for step in plan.steps() {
        batch.extend_from_slice(step);
        bytes += serde_json::to_vec(step).map_or(0, |encoded| encoded.len());
        if bytes >= BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    batches.extend((!batch.is_empty()).then_some(batch));
    batches
}
