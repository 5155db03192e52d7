//! Applies commands to the registry. A rejected command changes nothing.

use std::sync::Arc;

use super::command::{
    DeleteVersions, RegisterVersion, SchemaCommand, SchemaReply, SettingsChange, VersionOrigin,
    VersionSelector,
};
use super::error::{SchemaError, SchemaErrorKind as Kind};
use super::registry::{
    ID_MAX, REGISTRY_BYTES_MAX, SUBJECT_OVERHEAD_BYTES, SchemaRegistry, Subject, SubjectVersion,
    VERSION_BYTES,
};
use super::settings::{ConfigFlags, RegistryMode, RegistrySettings};

/// An imported id above this one does not advance the id counter, so that one import cannot exhaust the ids.
const COUNTED_IMPORT_ID_MAX: u32 = 1 << 30;
/// Number of ids that an unclean recovery skips, because the lost brokers may have assigned them.
const RECOVERY_SKIPPED_IDS: u32 = 100_000;
/// Number of permanently deleted subjects whose highest version number is kept.
const DELETED_SUBJECTS_MAX: usize = 10_000;

impl SchemaRegistry {
    /// Applies the command in the log entry at `index`.
    ///
    /// # Errors
    /// The reason why the command was rejected.
    pub fn apply(&mut self, index: u64, command: &SchemaCommand) -> Result<SchemaReply, SchemaError> {
        match command {
            SchemaCommand::Register(register) => self.register(index, register),
            SchemaCommand::Delete(delete) => self.delete(index, delete).map(SchemaReply::Deleted),
            SchemaCommand::Configure(change) => {
                self.configure(index, change, ConfigFlags::default()).map(|()| SchemaReply::Configured)
            }
            SchemaCommand::ConfigureWithFlags(change, flags) => {
                self.configure(index, change, *flags).map(|()| SchemaReply::Configured)
            }
            SchemaCommand::ReserveIds(last_id) => {
                self.header.last_id = self.header.last_id.max(COUNTED_IMPORT_ID_MAX.min(*last_id));
                Ok(SchemaReply::Configured)
            }
        }
    }

    /// The id after which the registry assigns new ones.
    #[must_use]
    pub fn last_id(&self) -> u32 {
        self.header.last_id
    }

    /// Skips the ids that brokers lost in an unclean recovery may have assigned.
    pub(crate) fn skip_ids(&mut self) {
        self.header.last_id = self.header.last_id.saturating_add(RECOVERY_SKIPPED_IDS);
    }

    /// The existing version that makes a registration redundant, with its number.
    pub fn already_registered(&self, register: &RegisterVersion) -> Option<(u32, SubjectVersion)> {
        let (id, number, include_deleted) = match register.origin {
            VersionOrigin::Client { id, version } => (id, version, false),
            VersionOrigin::Copy { id, version, .. } => (Some(id), Some(version), true),
        };
        let same_schema = self.ids_with_fingerprint(register.schema.fingerprint);
        let ids: Vec<u32> = same_schema.filter(|same| id.is_none_or(|id| id == *same)).collect();
        self.subject(&register.subject)?.list(include_deleted).rfind(|(existing, version)| {
            ids.contains(&version.id) && number.is_none_or(|number| number == *existing)
        })
    }

    /// Checks that the subject's mode accepts the registration.
    ///
    /// # Errors
    /// `Forbidden`.
    pub fn check_mode(&self, register: &RegisterVersion) -> Result<(), SchemaError> {
        let subject = &register.subject;
        let is_import = self.require_writable(Some(subject))? == RegistryMode::Import;
        match register.origin {
            VersionOrigin::Client { id: None, .. } if is_import => Err(Kind::Forbidden
                .error(format!("subject {subject:?} is in IMPORT mode, which requires a schema id"))),
            VersionOrigin::Client { id: Some(_), .. } if !is_import => Err(Kind::Forbidden
                .error(format!("subject {subject:?} is not in IMPORT mode, so the registry assigns the id"))),
            _ => Ok(()),
        }
    }

    fn require_writable(&self, subject: Option<&str>) -> Result<RegistryMode, SchemaError> {
        let mode = self.effective_settings(subject).mode.unwrap_or_default();
        if matches!(mode, RegistryMode::ReadOnly | RegistryMode::ReadOnlyOverride) {
            return Err(Kind::Forbidden.error(format!("{} is in read-only mode", describe_scope(subject))));
        }
        Ok(mode)
    }

    fn register(&mut self, index: u64, register: &RegisterVersion) -> Result<SchemaReply, SchemaError> {
        // This also makes the command safe to retry.
        if let Some((version, SubjectVersion { id, .. })) = self.already_registered(register) {
            return Ok(SchemaReply::Registered { id, version });
        }
        if self.is_stale(register) {
            return Ok(SchemaReply::Stale);
        }
        self.check_mode(register)?;
        let RegisterVersion { subject: name, schema, origin, .. } = register;
        let (imported_id, number, deleted) = match *origin {
            VersionOrigin::Client { id, version } => (id, version, false),
            VersionOrigin::Copy { id, version, deleted } => (Some(id), Some(version), deleted),
        };
        let id = match imported_id {
            Some(id) => self.check_imported_id(id, register)?,
            None => self.choose_id(register)?,
        };
        let mut subject = self.subject(name).map(|subject| Subject::clone(subject)).unwrap_or_default();
        let version = choose_number(name, &subject, number, imported_id)?;
        let is_new_schema = self.schema(id).is_none();
        self.check_capacity(name, VERSION_BYTES + if is_new_schema { schema.stored_bytes() } else { 0 })?;
        if is_new_schema {
            self.insert_schema(id, schema.clone());
            if imported_id.is_none() || id <= COUNTED_IMPORT_ID_MAX {
                self.header.last_id = self.header.last_id.max(id);
            }
        }
        subject.versions.insert(version, SubjectVersion { id, deleted });
        (subject.last_version, subject.changed_at) = (subject.last_version.max(version), index);
        self.put_subject(name, Some(Arc::new(subject)));
        Ok(SchemaReply::Registered { id, version })
    }

    /// True if state that the proposer's checks depended on has changed since. References of references need no
    /// check: they cannot be removed while the direct reference exists.
    fn is_stale(&self, register: &RegisterVersion) -> bool {
        let is_changed = |subject: &Arc<Subject>| subject.changed_at > register.checked_at;
        let mut referenced = register.schema.references.iter().map(|used| self.subject(&used.subject));
        self.header.changed_at > register.checked_at
            || self.subject(&register.subject).is_some_and(is_changed)
            || referenced.any(|subject| subject.is_none_or(is_changed))
    }

    fn check_imported_id(&self, id: u32, register: &RegisterVersion) -> Result<u32, SchemaError> {
        match self.schema(id) {
            Some(existing) if existing.fingerprint != register.schema.fingerprint => {
                let message =
                    format!("schema id {id} belongs to a different schema than the one for subject");
                Err(Kind::Taken.error(format!("{message} {:?}", register.subject)))
            }
            _ => Ok(id),
        }
    }

    /// The id that the schema had in this subject, or has in another, or else a new one.
    fn choose_id(&self, register: &RegisterVersion) -> Result<u32, SchemaError> {
        let fingerprint = register.schema.fingerprint;
        let in_subject =
            self.find_version(&register.subject, fingerprint, true).map(|(_, version)| version.id);
        let first_new = self.header.last_id.saturating_add(1);
        in_subject
            .or_else(|| self.ids_with_fingerprint(fingerprint).next())
            .or_else(|| (first_new..=ID_MAX).find(|id| self.schema(*id).is_none()))
            .ok_or_else(|| Kind::Full.error("the registry has assigned all schema ids"))
    }

    fn check_capacity(&self, subject: &str, added_bytes: usize) -> Result<(), SchemaError> {
        let subject_bytes = self.subject(subject).map_or(SUBJECT_OVERHEAD_BYTES + subject.len(), |_| 0);
        let added_bytes = added_bytes + subject_bytes;
        if added_bytes == 0 || self.stored_bytes() + added_bytes <= REGISTRY_BYTES_MAX {
            return Ok(());
        }
        let max_mib = REGISTRY_BYTES_MAX >> 20;
        Err(Kind::Full.error(format!("the registry is full: it stores at most {max_mib} MiB, compressed")))
    }

    fn delete(&mut self, index: u64, delete: &DeleteVersions) -> Result<Vec<u32>, SchemaError> {
        let DeleteVersions { subject: name, permanent, .. } = delete;
        let numbers = self.select_for_deletion(delete)?;
        self.require_writable(Some(name))?;
        // A soft-deleted schema must stay parsable, so it prevents the permanent deletion of its references.
        let is_deleted = |number: u32| numbers.binary_search(&number).is_ok();
        let remains = |id: &u32| {
            self.versions_of(*id, *permanent).any(|(subject, number)| subject != name || !is_deleted(number))
        };
        if let Some(id) = self.referencing_ids(name, is_deleted).find(remains) {
            return Err(Kind::Referenced.error(format!("subject {name:?} is referenced by schema id {id}")));
        }
        let mut subject = Subject::clone(self.existing_subject(name, true)?);
        for number in &numbers {
            if *permanent {
                subject.versions.remove(number);
            } else if let Some(version) = subject.versions.get_mut(number) {
                version.deleted = true;
            }
        }
        if !subject.is_live() {
            (subject.settings, subject.flags) = Default::default();
        }
        subject.changed_at = index;
        self.put_subject(name, Some(Arc::new(subject)));
        if *permanent {
            self.evict_oldest_deleted_subject();
        }
        Ok(numbers)
    }

    /// The numbers of the versions that a deletion affects, in ascending order.
    fn select_for_deletion(&self, delete: &DeleteVersions) -> Result<Vec<u32>, SchemaError> {
        let DeleteVersions { subject: name, version, permanent } = delete;
        let subject = self.existing_subject(name, true)?;
        let Some(selector) = *version else {
            return match (permanent, subject.is_live()) {
                (false, false) => {
                    Err(Kind::SubjectDeleted.error(format!("subject {name:?} is soft-deleted")))
                }
                (true, true) => {
                    Err(Kind::SubjectNotDeleted.error(format!("subject {name:?} is not soft-deleted")))
                }
                _ => Ok(subject.list(*permanent).map(|(number, _)| number).collect()),
            };
        };
        let (number, version) =
            self.version(name, selector, *permanent || selector != VersionSelector::Latest)?;
        let described = format!("version {number} of subject {name:?}");
        match (permanent, version.deleted) {
            (false, true) => Err(Kind::VersionDeleted.error(format!("{described} is soft-deleted"))),
            (true, false) => Err(Kind::VersionNotDeleted.error(format!("{described} is not soft-deleted"))),
            _ => Ok(vec![number]),
        }
    }

    fn evict_oldest_deleted_subject(&mut self) {
        let deleted = self.subjects.iter().filter(|(_, subject)| {
            subject.versions.is_empty() && subject.settings == RegistrySettings::default()
        });
        if deleted.clone().count() > DELETED_SUBJECTS_MAX
            && let Some((oldest, _)) = deleted.min_by_key(|(_, subject)| subject.changed_at)
        {
            self.put_subject(&oldest.clone(), None);
        }
    }

    fn configure(
        &mut self,
        index: u64,
        change: &SettingsChange,
        flags: ConfigFlags,
    ) -> Result<(), SchemaError> {
        let scope = change.subject.as_deref();
        let old = self.own_settings(scope);
        let kept = RegistrySettings {
            compatibility: old.compatibility.filter(|_| !change.reset_compatibility),
            policy: old.policy.filter(|_| !change.reset_compatibility),
            mode: old.mode.filter(|_| !change.reset_mode),
        };
        let new = change.set.or(kept);
        let flags = if change.reset_compatibility { flags } else { flags.or(self.own_flags(scope)) };
        if new == old && flags == self.own_flags(scope) {
            return Ok(());
        }
        if new.mode == old.mode {
            self.require_writable(scope)?;
        } else if new.mode == Some(RegistryMode::Import) && !change.force {
            let has_versions = match scope {
                Some(name) => self.subject(name).is_some_and(|subject| subject.is_live()),
                None => self.subjects.values().any(|subject| subject.is_live()),
            };
            if has_versions {
                let scope = describe_scope(scope);
                return Err(Kind::Forbidden.error(format!(
                    "{scope} already has schema versions, so entering IMPORT mode requires the force option"
                )));
            }
        }
        let Some(name) = scope else {
            (self.header.settings, self.header.changed_at, self.global_flags) = (new, index, flags);
            return Ok(());
        };
        self.check_capacity(name, 0)?;
        let subject = self.subject(name).map(|subject| Subject::clone(subject)).unwrap_or_default();
        self.put_subject(
            name,
            Some(Arc::new(Subject { settings: new, flags, changed_at: index, ..subject })),
        );
        self.evict_oldest_deleted_subject();
        Ok(())
    }
}

/// The number of a new version. Only an import, which names its schema id, can choose the number.
fn choose_number(
    name: &str,
    subject: &Subject,
    requested: Option<u32>,
    imported_id: Option<u32>,
) -> Result<u32, SchemaError> {
    let next = subject.last_version + 1;
    let number = requested.unwrap_or(next);
    if imported_id.is_none() && number != next {
        let message = format!("the next version of subject {name:?} is {next}, not {number}");
        return Err(Kind::InvalidSchema.error(message));
    }
    if number > ID_MAX {
        return Err(Kind::InvalidVersion.error(format!("subject {name:?} has used all version numbers")));
    }
    match subject.versions.get(&number) {
        Some(SubjectVersion { id, .. }) if Some(*id) != imported_id => {
            Err(Kind::Taken.error(format!("version {number} of subject {name:?} already has schema id {id}")))
        }
        _ => Ok(number),
    }
}

fn describe_scope(subject: Option<&str>) -> String {
    subject.map_or_else(|| "the registry".to_owned(), |name| format!("subject {name:?}"))
}
