//! The error texts and worker IDs of a dispatcher's records. Equal texts are stored once, and their total size is
//! limited.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The memory of a text's entries in both maps.
const ENTRY_BYTES: usize = 144;

/// Refers to a text, which may have been evicted. 0 means no text. The lowest bit is set for one of the earliest texts, which are evicted last.
pub(super) type TextId = u64;

/// Half of the space holds the earliest texts, which show how an incident began. The newest texts share the rest.
#[derive(Debug, Default)]
pub(super) struct SharedTexts {
    /// Each text with its number of references, in the order of eviction.
    texts: BTreeMap<(bool, TextId), (Arc<str>, usize)>,
    ids: HashMap<Arc<str>, TextId>,
    added: u64,
    bytes: usize,
}

fn eviction_key(id: TextId) -> (bool, TextId) {
    (id & 1 == 1, id)
}

impl SharedTexts {
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a reference to a text. A new text evicts others, so that all fit into `max_bytes`.
    pub(super) fn acquire(&mut self, text: Arc<str>, max_bytes: usize) -> TextId {
        if let Some(&id) = self.ids.get(&text) {
            self.texts.entry(eviction_key(id)).and_modify(|(_, references)| *references += 1);
            return id;
        }
        let bytes = ENTRY_BYTES + text.len();
        self.shrink_to(max_bytes.saturating_sub(bytes));
        (self.bytes, self.added) = (self.bytes + bytes, self.added + 1);
        let id = self.added << 1 | u64::from(self.bytes <= max_bytes / 2);
        self.ids.insert(text.clone(), id);
        self.texts.insert(eviction_key(id), (text, 1));
        id
    }

    pub(super) fn get(&self, id: TextId) -> Option<Arc<str>> {
        self.texts.get(&eviction_key(id)).map(|(text, _)| text.clone())
    }

    /// Removes a reference to a text, and returns the text unless it was evicted.
    pub(super) fn release(&mut self, id: TextId) -> Option<Arc<str>> {
        let (text, references) = self.texts.get_mut(&eviction_key(id))?;
        *references -= 1;
        if *references > 0 { Some(text.clone()) } else { self.remove(eviction_key(id)) }
    }

    pub(super) fn shrink_to(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes
            && let Some((&key, _)) = self.texts.first_key_value()
        {
            self.remove(key);
        }
    }

    fn remove(&mut self, key: (bool, TextId)) -> Option<Arc<str>> {
        let (text, _) = self.texts.remove(&key)?;
        self.ids.remove(&text);
        if self.ids.capacity() > 4 * self.ids.len() + 16 {
            self.ids.shrink_to_fit();
        }
        self.bytes -= ENTRY_BYTES + text.len();
        Some(text)
    }
}
