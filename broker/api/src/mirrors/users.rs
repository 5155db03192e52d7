//! Stores the users, API keys, ACLs and quotas that a mirror has read from its source.

use std::collections::BTreeMap;

use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::metadata::mirror::{MirrorId, MirrorSpec, SourceKind};
use engine::metadata::secret_text::SecretText;
use engine::security::{ADMIN_ROLE, AclRule, ROLE_PREFIX, SecurityEntry, acl_path, user_path};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::MirrorLayer;
use crate::access::auth::authorize::may_administer;
use crate::access::auth::built_in_acls::is_built_in_acl;
use crate::access::auth::user_import_plan::{MARK_PREFIX, ProtectedAdmins, UserImportPlan, parse, write};
use crate::access::auth::user_transfer::{MAX_AUDITED_PATHS, UPSTREAM_PATH, UserExport};
use crate::invalid;

/// The security entry with the id of the last mirror that completed a pass. Only the first pass takes over the
/// entries that the source once copied from this cluster, so that their names can be reused afterwards.
const LAST_MIRROR_PATH: &str = "last-user-mirror";
/// Maximum number of revoked entries that an error names.
const MAX_NAMED_REVOCATIONS: usize = 30;

impl MirrorLayer {
    /// Makes this cluster's copies match `export`. Returns the reason for each path that is not copied.
    ///
    /// # Errors
    /// `NotReady` if the mirror does not copy users at the moment; or any error of a metadata change.
    pub fn copy_users(
        &self,
        id: MirrorId,
        export: UserExport,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<BTreeMap<String, String>, ApiError>> {
        Box::pin(async move {
            let image = self.image();
            let Some(mirror) =
                image.mirrors.user_owner().filter(|mirror| mirror.id == id && mirror.state.is_copying())
            else {
                return Err(ApiError::new(ErrorCode::NotReady, "the mirror is not copying users"));
            };
            let upstream = SecretText(export.upstream_clusters().collect::<Vec<_>>().join(" "));
            if image.feature_level >= feature_level::USER_MIRROR_CYCLES
                && let Some(change) = write(
                    &image.security_entries,
                    UPSTREAM_PATH,
                    Some(&upstream).filter(|ids| !ids.0.is_empty()),
                )
            {
                self.access.commit_security_changes(vec![change], deadline).await?;
            }
            let first_pass =
                write(&image.security_entries, LAST_MIRROR_PATH, Some(&SecretText(id.0.to_string())));
            let mut plan = self.plan_user_copy(&image, &export, first_pass.is_some());
            let audit = self.access.begin_mirror_audit(&mirror.name, audited_paths(&plan));
            self.access.run_admitted(Ok(audit), self.access.commit_import(&plan, deadline)).await?;
            plan.deleted_users().iter().for_each(|user| self.access.log_remaining_access(user, deadline));
            if let Some(completed) = first_pass {
                self.access.commit_security_changes(vec![completed], deadline).await?;
            }
            // Every secured cluster has its own initial administrator, so this conflict is expected.
            let admin = self.access.deps().config.admin.name.as_str();
            plan.skipped.remove(&user_path(if admin.is_empty() { ADMIN_ROLE } else { admin }));
            Ok(plan.skipped)
        })
    }

    fn plan_user_copy(
        &self,
        image: &MetadataImage,
        export: &UserExport,
        is_first_pass: bool,
    ) -> UserImportPlan {
        let (local, security) = (&image.security_entries, self.access.security());
        let mut admins =
            ProtectedAdmins { principals: [format!("{ROLE_PREFIX}{ADMIN_ROLE}")].into(), host: None };
        for (name, roles) in security.roles.iter() {
            if may_administer(&security, name, &[])
                && !local.contains_key(&format!("{MARK_PREFIX}{}", user_path(name)))
            {
                admins.principals.extend(roles.iter().cloned());
            }
        }
        let cluster = image.cluster_id.to_string();
        let returned = export.origins.iter().filter(|(_, origin)| is_first_pass && **origin == cluster);
        let returned = returned.map(|(path, _)| path.as_str()).collect();
        let mut plan =
            UserImportPlan::for_mirror(local, &export.entries, &admins, &export.cluster_id, returned)
                .for_level(image.feature_level);
        // The source has handled its own ACLs when it revoked a user or a role, but not those of this cluster.
        let is_local = |acl: &AclRule| !is_built_in_acl(acl) && !export.entries.contains_key(&acl_path(acl));
        let deleted = plan.deleted_users();
        for acl in security
            .acls
            .values()
            .filter(|acl| acl.allow && deleted.contains(&acl.principal) && is_local(acl))
        {
            plan.set(local, &acl_path(acl), None, None);
        }
        let changes = Vec::from_iter(plan.steps().flatten().cloned());
        for denial in self.access.inherited_denials(&changes, &|acls| acls.into_iter().any(is_local)) {
            plan.set(local, &denial.key, denial.text.as_ref(), None);
        }
        plan
    }

    /// Checks that a mirror can start to copy `export` without restoring access that this cluster has revoked. An
    /// entry counts as revoked if the source once copied it from this cluster, and this cluster no longer has it.
    ///
    /// # Errors
    /// `MirrorSource`, which names the revoked entries.
    pub fn check_revocations(&self, export: &UserExport) -> Result<(), ApiError> {
        let (image, now_ms) = (self.image(), self.access.now_ms());
        let cluster = image.cluster_id.to_string();
        let grants_access = |text: &SecretText| match parse(text) {
            Some(SecurityEntry::User(_)) => true,
            Some(SecurityEntry::Key(key)) => key.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms),
            Some(SecurityEntry::Rule(rule)) => rule.allow,
            _ => false,
        };
        let mut revoked = Vec::new();
        // In reverse order, users come before their ACLs and keys.
        for (path, text) in export.entries.iter().rev() {
            if export.origins.get(path) == Some(&cluster)
                && !image.security_entries.contains_key(path)
                && grants_access(text)
            {
                revoked.push(path.as_str());
            }
        }
        if revoked.is_empty() {
            return Ok(());
        }
        let message = format!(
            "copying users would restore users, API tokens or ACLs that were deleted in this cluster ({} in total)",
            revoked.len()
        );
        revoked.truncate(MAX_NAMED_REVOCATIONS);
        Err(ApiError::new(ErrorCode::MirrorSource, message)
            .reason(format!("the source cluster still has {}", revoked.join(", ")))
            .hint(
                "delete them in the source cluster too, or create the users and ACLs again in this cluster",
            ))
    }

    /// Fails unless a mirror with these settings can start to copy users.
    pub(super) async fn check_user_copy(&self, spec: &MirrorSpec, deadline: Instant) -> Result<(), ApiError> {
        if spec.source.kind == SourceKind::Kafka {
            return Err(invalid(
                "a mirror cannot copy users from Kafka, because the Kafka protocol does not export credentials",
                "mirror without users, and create the users, ACLs and quotas in this cluster",
            ));
        }
        let message = "a mirror cannot copy users until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::MIRRORED_USERS, message, deadline).await?;
        self.image().mirrors.user_owner().map_or(Ok(()), |other| {
            let message = format!("mirror {:?} already copies users", other.name);
            Err(ApiError::new(ErrorCode::MirrorConflict, message).hint("copy users with only one mirror"))
        })
    }
}

/// The paths that a plan writes or deletes. Credentials come first, because they matter most to an auditor.
fn audited_paths(plan: &UserImportPlan) -> Vec<String> {
    let mut paths: Vec<String> = plan.steps().flatten().map(|write| write.key.clone()).collect();
    paths.retain(|path| !path.starts_with(MARK_PREFIX));
    paths.sort_by_key(|path| !path.starts_with("user/") && !path.starts_with("key/"));
    paths.truncate(MAX_AUDITED_PATHS);
    paths
}
