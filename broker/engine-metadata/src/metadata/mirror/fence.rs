//! [`MirrorFence`], the condition under which the metadata group applies a write of a mirror.

use serde::{Deserialize, Serialize};

use super::definition::{MirrorId, MirrorState};

tokio::task_local! {
    static CURRENT: MirrorFence;
}

/// The state in which a mirror prepared a write. The write is rejected if the mirror has left that state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorFence {
    /// The mirror.
    pub mirror: MirrorId,
    /// The state, which includes the attempt of a switchover.
    pub state: MirrorState,
}

impl MirrorFence {
    /// Attaches the fence to every metadata command that `work` proposes. A mirror writes through the request
    /// handlers of clients, and a scope covers them all. It does not extend to tasks that `work` spawns.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Returns the fence of the enclosing [`MirrorFence::scope`].
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(|fence| *fence).ok()
    }
}
