//! A cache of the parsed users, ACLs and API keys, updated incrementally from the metadata image.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use engine::metadata::secret_text::SecretText;
use engine::security::{Vault, differences};

type Texts = Arc<BTreeMap<String, SecretText>>;

/// The most recently parsed security state, together with the raw entries that it was parsed from.
pub(crate) struct Guard {
    read: ArcSwap<(Texts, Arc<Vault>)>,
    /// Held while a change is parsed, so that concurrent callers wait instead of repeating the work.
    reads: Mutex<()>,
}

impl Default for Guard {
    fn default() -> Self {
        Self { read: ArcSwap::from_pointee((Texts::default(), Arc::default())), reads: Mutex::default() }
    }
}

impl Guard {
    /// Returns the security state for `entries`, parsing only the entries that changed since the last call.
    pub(crate) fn read(&self, texts: &Texts) -> Arc<Vault> {
        let known = || {
            let known = self.read.load();
            Arc::ptr_eq(&known.0, texts).then(|| known.1.clone())
        };
        if let Some(vault) = known() {
            return vault;
        }
        let _turn = self.reads.lock().unwrap_or_else(PoisonError::into_inner);
        known().unwrap_or_else(|| {
            let before = self.read.load();
            let vault = Arc::new(before.1.with(differences(&before.0, texts)));
            self.read.store(Arc::new((texts.clone(), vault.clone())));
            vault
        })
    }
}
