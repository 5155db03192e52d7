//! `DeleteTopics`: deletes topics by name or by id.

use api::DeleteTopicRequest;
use uuid::Uuid;

use crate::admin_batch::{invalid_request, reject_repeated, to_kafka_error};
use crate::error_code_mapping::{CodeAndMessage, UNKNOWN_TOPIC_ID};
use crate::request_context::{KafkaRequestContext, duration_from_ms, run_concurrently};
use crate::topic_id_mapping;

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
        throttle_time_ms: i32 = 1..;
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
    let call = &KafkaRequestContext {
        context: call.context_with_timeout(duration_from_ms(request.timeout_ms)),
        ..call
    };
    let requested = reject_repeated(requested, |topic| (topic.name.clone(), topic.topic_id));
    let deletions = requested.into_iter().map(|(topic, unique)| async move {
        let (name, deleted) = match unique.and_then(|()| resolve_name(call, &topic)) {
            Ok(name) => {
                let request = DeleteTopicRequest { name: name.clone(), dry_run: false };
                (
                    Some(name),
                    call.api.topics.delete_topic(&call.context, request).await.map_err(to_kafka_error),
                )
            }
            Err(error) => (topic.name, Err(error)),
        };
        match deleted {
            Ok(deleted) => TopicResult {
                name,
                topic_id: topic_id_mapping::to_client(&call.api, deleted.id),
                ..Default::default()
            },
            Err((error_code, error_message)) => {
                TopicResult { name, topic_id: topic.topic_id, error_code, error_message }
            }
        }
    });
    let responses = run_concurrently(deletions).await;
    Response { responses, ..Default::default() }
}

fn resolve_name(call: &KafkaRequestContext, topic: &TopicToDelete) -> Result<String, CodeAndMessage> {
    match (&topic.name, topic.topic_id.is_nil()) {
        (Some(name), true) => Ok(name.clone()),
        (None, false) => {
            let names = call.api.records.resolve_topic_names(
                &call.context,
                &[topic_id_mapping::from_client(&call.api, topic.topic_id)],
            );
            names.map_err(to_kafka_error)?.pop().flatten().ok_or((UNKNOWN_TOPIC_ID, None))
        }
        _ => Err(invalid_request("specify either the name or the ID of a topic")),
    }
}
