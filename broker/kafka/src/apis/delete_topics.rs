//! `DeleteTopics`: deletes topics by name or by id.

use api::DeleteTopicRequest;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::TopicId;

use crate::error_code_mapping::{self, UNKNOWN_TOPIC_ID};
use crate::request_context::{KafkaRequestContext, duration_from_ms};

messages! {
    struct Request {
        topics: Vec<TopicToDelete> = 6..;
        topic_names: Vec<String> = ..=5;
        timeout_ms: i32 = ..;
    }

    struct TopicToDelete {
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

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let by_name =
        request.topic_names.into_iter().map(|name| TopicToDelete { name: Some(name), topic_id: Uuid::nil() });
    let requested: Vec<TopicToDelete> = request.topics.into_iter().chain(by_name).collect();
    let context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let mut responses = Vec::with_capacity(requested.len());
    for TopicToDelete { name, topic_id } in requested {
        let by_id = match name {
            Some(_) => Ok(None),
            None => call
                .api
                .records
                .resolve_topic_names(&call.context, &[TopicId(topic_id)])
                .map(|mut names| names.pop()),
        };
        let error_result = |error: &ApiError| TopicResult {
            topic_id,
            error_code: error_code_mapping::kafka_code(error),
            error_message: error_code_mapping::client_message(error),
            ..Default::default()
        };
        responses.push(match by_id.map(|by_id| name.or(by_id.flatten())) {
            Err(error) => error_result(&error),
            Ok(None) => TopicResult { topic_id, error_code: UNKNOWN_TOPIC_ID, ..Default::default() },
            Ok(Some(topic_name)) => {
                let args = DeleteTopicRequest { name: topic_name.clone(), dry_run: false };
                let result = match call.api.topics.delete_topic(&context, args).await {
                    Ok(deleted) => TopicResult { topic_id: deleted.id.0, ..Default::default() },
                    Err(error) => error_result(&error),
                };
                TopicResult { name: Some(topic_name), ..result }
            }
        });
    }
    Response { responses, ..Default::default() }
}
