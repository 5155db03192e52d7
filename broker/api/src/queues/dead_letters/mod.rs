//! Dead letters: writes records to a dead-letter topic (DLQ), and lists, redrives and drops them.

mod internal_queue;
mod letter;
mod listing;
mod lookup;
mod pending_index;
mod redrive;
mod redrive_cursor;
mod writer;

pub(super) use internal_queue::{dlq_queue, dlq_queue_by_name, dlq_queues, queue_id};
pub use letter::DeadLetter;
pub(super) use letter::is_dead_letter;
pub use listing::{DeadLetterListing, DeadLetterQuery, DeadLetterTopicSummary};
pub(super) use lookup::DeadLetterState;
pub(super) use pending_index::PendingLetterIndex;
pub(super) use redrive::redrive_key;
pub use redrive::{RedriveOrDropRequest, RedriveOrDropResponse};
pub(super) use writer::write_dead_letters;
