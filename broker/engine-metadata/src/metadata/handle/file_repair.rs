//! Repairs the metadata snapshots and `meta.properties` of a running broker from memory.

use std::path::PathBuf;

use raft_store::{IdentityFileError, NodeIdentity, data_dir_layout};

use super::Metadata;

impl Metadata {
    /// Returns the files that were damaged.
    pub async fn repair_files(&self) -> Result<Vec<PathBuf>, IdentityFileError> {
        let core = &self.core;
        let shared = core.shared.clone();
        let mut repaired = core.env.io.run(move || shared.repair_snapshot_files()).await?;
        let node = core.node.lock().await;
        let (disk, root, identity) = (core.env.disk.clone(), core.root.clone(), node.clone());
        let repair_identity = move || {
            let path = data_dir_layout::meta_properties(&root);
            disk::evict_from_cache(&*disk, &path);
            if !NodeIdentity::load(&*disk, &root).is_ok_and(|stored| stored.as_ref() == Some(&identity)) {
                identity.save(&*disk, &root)?;
                repaired.push(path);
            }
            Ok(repaired)
        };
        core.env.io.run(repair_identity).await
    }
}
