//! Shows who last set the topics or the destination of queues, subscriptions and cron schedules.

use std::collections::BTreeMap;

use serde_json::json;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{OutputSchema, Row};
use crate::terminal_escaping::escape_line;

/// The users of one kind of resource, by resource name.
#[derive(Default)]
pub(super) struct SetBy(BTreeMap<String, pb::ResourceDetails>);

impl SetBy {
    pub(super) async fn for_queues(
        context: &CommandContext,
        queues: &[pb::QueueDescription],
    ) -> Result<Self, CommandFailure> {
        Ok(if queues.is_empty() { Self::default() } else { Self(fetch(context).await?.queues) })
    }

    pub(super) async fn for_crons(context: &CommandContext) -> Result<Self, CommandFailure> {
        Ok(Self(fetch(context).await?.crons))
    }

    pub(super) fn user(&self, resource: &str) -> Option<&str> {
        self.0.get(resource)?.set_by.as_deref()
    }

    /// Returns a queue's options, which the same response contains.
    pub(super) fn queue_options(&self, queue: &str) -> Option<pb::QueueOptions> {
        self.0.get(queue)?.options.clone()
    }

    pub(super) fn add_to_row(&self, schema: &OutputSchema, mut row: Row) -> Row {
        let user = self.user(&row.name);
        row.add("set_by", json!(user));
        row.with_cells(schema, [("SET BY", user.unwrap_or("-").to_owned())])
    }

    /// Adds the user to the first line of a queue's description.
    pub(super) fn add_to_text(&self, queue: &str, description: String) -> String {
        match self.user(queue) {
            Some(user) => description.replacen('\n', &format!("   set by {}\n", escape_line(user)), 1),
            None => description,
        }
    }
}

async fn fetch(context: &CommandContext) -> Result<pb::ListResourceDetailsResponse, CommandFailure> {
    match context.client()?.queues().resource_details().await {
        // ACLs can allow an anonymous caller to list cron schedules, but no queues.
        Err(error) if error.code() == ErrorCode::LoginRequired => {
            Ok(pb::ListResourceDetailsResponse::default())
        }
        result => Ok(result?),
    }
}
