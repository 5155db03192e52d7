//! `DeleteTopics`: deletes topics by name or by id.

use api::DeleteTopicRequest;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::TopicId;

use crate::call::{Call, millis};
use crate::error::{self, UNKNOWN_TOPIC_ID};

messages! {
    struct Request {
        topics: Vec<Topic> = 6..;
        topic_names: Vec<String> = ..=5;
        timeout_ms: i32 = ..;
    }

    struct Topic {
        name: Option<String> = ..;
        topic_id: Uuid = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        responses: Vec<TopicResult> = ..;
    }

    struct TopicResult {
        name: Option<String> = ..;
        topic_id: Uuid = 6..;
        error_code: i16 = ..;
        error_message: Option<String> = 5..;
    }
}

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let named = request.topic_names.into_iter().map(|name| Topic { name: Some(name), topic_id: Uuid::nil() });
    let wanted: Vec<Topic> = request.topics.into_iter().chain(named).collect();
    let context = call.within(millis(request.timeout_ms));
    let mut responses = Vec::with_capacity(wanted.len());
    for Topic { name, topic_id } in wanted {
        let by_id = match name {
            Some(_) => Ok(None),
            None => call.api.name_topics(&call.context, &[TopicId(topic_id)]).map(|mut names| names.pop()),
        };
        let refused = |error: &ApiError| TopicResult {
            topic_id,
            error_code: error::number(error),
            error_message: error::text(error),
            ..Default::default()
        };
        responses.push(match by_id.map(|by_id| name.or(by_id.flatten())) {
            Err(error) => refused(&error),
            Ok(None) => TopicResult { topic_id, error_code: UNKNOWN_TOPIC_ID, ..Default::default() },
            Ok(Some(known)) => {
                let args = DeleteTopicRequest { name: known.clone(), dry_run: false };
                let answer = match call.api.delete_topic(&context, args).await {
                    Ok(deleted) => TopicResult { topic_id: deleted.id.0, ..Default::default() },
                    Err(error) => refused(&error),
                };
                TopicResult { name: Some(known), ..answer }
            }
        });
    }
    Response { responses, ..Default::default() }
}
