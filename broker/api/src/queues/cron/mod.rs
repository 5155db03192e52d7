//! Cron schedules, which write one record to a topic at every tick.
//!
//! The metadata stores each schedule with its next tick. When that is due, the metadata leader writes a delayed
//! record, and then advances the schedule (`ticker`). The delivery of delayed records does the rest.

mod admin;
mod monitoring;
mod record;
mod tick_calendar;
mod ticker;

pub use admin::{CronDescription, CronPage, TriggeredRecord};
