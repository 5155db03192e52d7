//! The `Request` trait, which lets topic admin methods accept both SDK builder types and raw protocol
//! messages.

use std::convert::identity;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::topic_types::{NewTopic, TopicDescription, Undelete};
use crate::error::ClientError;

/// An argument for [`Admin::create_topic`](super::Admin::create_topic),
/// [`Admin::delete_topic`](super::Admin::delete_topic) or
/// [`Admin::undelete_topic`](super::Admin::undelete_topic): a [`NewTopic`], an [`Undelete`], a topic name or
/// a raw protocol request. With a raw request, the method returns the raw response.
pub trait Request<Message, Response>: sealed::Sealed {
    /// The type that the method returns for this argument.
    type Answer;

    /// Converts the argument into the protocol request.
    #[doc(hidden)]
    fn into_message(self) -> Message;

    /// Converts the broker's response into the method's return value.
    #[doc(hidden)]
    fn answer(response: Response) -> Result<Self::Answer, ClientError>;
}

mod sealed {
    /// Only this crate can implement `Request`.
    pub trait Sealed {}

    impl Sealed for super::NewTopic {}
    impl Sealed for super::Undelete {}
    impl Sealed for &str {}
    impl Sealed for &String {}
    impl Sealed for String {}
    impl Sealed for wire::pb::CreateTopicRequest {}
    impl Sealed for wire::pb::DeleteTopicRequest {}
    impl Sealed for wire::pb::UndeleteTopicRequest {}
}

macro_rules! requests {
    ($($type:ty: $request:ident -> $response:ident, $answer:ty, $message:path, $convert:path;)+) => {$(
        impl Request<pb::$request, pb::$response> for $type {
            type Answer = $answer;

            fn into_message(self) -> pb::$request {
                $message(self)
            }

            fn answer(response: pb::$response) -> Result<$answer, ClientError> {
                $convert(response)
            }
        }
    )+};
}

requests! {
    NewTopic: CreateTopicRequest -> CreateTopicResponse, TopicDescription, Into::into, from_create_response;
    Undelete: UndeleteTopicRequest -> UndeleteTopicResponse, TopicDescription, Into::into, from_undelete_response;
    &str: DeleteTopicRequest -> DeleteTopicResponse, (), delete_request, from_delete_response;
    &String: DeleteTopicRequest -> DeleteTopicResponse, (), delete_request, from_delete_response;
    String: DeleteTopicRequest -> DeleteTopicResponse, (), delete_request, from_delete_response;
    &str: UndeleteTopicRequest -> UndeleteTopicResponse, TopicDescription, undelete_request, from_undelete_response;
    &String: UndeleteTopicRequest -> UndeleteTopicResponse, TopicDescription, undelete_request, from_undelete_response;
    String: UndeleteTopicRequest -> UndeleteTopicResponse, TopicDescription, undelete_request, from_undelete_response;
    pb::CreateTopicRequest: CreateTopicRequest -> CreateTopicResponse, pb::CreateTopicResponse, identity, Ok;
    pb::DeleteTopicRequest: DeleteTopicRequest -> DeleteTopicResponse, pb::DeleteTopicResponse, identity, Ok;
    pb::UndeleteTopicRequest: UndeleteTopicRequest -> UndeleteTopicResponse, pb::UndeleteTopicResponse, identity, Ok;
}

fn delete_request(name: impl Into<String>) -> pb::DeleteTopicRequest {
    pb::DeleteTopicRequest { name: name.into(), dry_run: false }
}

fn undelete_request(name: impl Into<String>) -> pb::UndeleteTopicRequest {
    Undelete::new(name).into()
}

fn from_create_response(response: pb::CreateTopicResponse) -> Result<TopicDescription, ClientError> {
    response.topic.map(Into::into).ok_or_else(|| missing_field_error("the topic"))
}

fn from_delete_response(_: pb::DeleteTopicResponse) -> Result<(), ClientError> {
    Ok(())
}

fn from_undelete_response(response: pb::UndeleteTopicResponse) -> Result<TopicDescription, ClientError> {
    response.topic.map(Into::into).ok_or_else(|| missing_field_error("the topic"))
}

/// Returns the error for a response that lacks a required field. The request may have taken effect.
pub(super) fn missing_field_error(field: &str) -> ClientError {
    ClientError::Unknown(ApiError::new(
        ErrorCode::Internal,
        format!("the broker's response is missing {field}"),
    ))
}
