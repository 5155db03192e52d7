//! `CreateAcls`: converts each Kafka ACL to an Altair ACL and stores it.

use crate::acl_conversion::{KafkaAcl, security_disabled_error};
use crate::error_code_mapping::{CodeAndMessage, admin_code_and_message};
use crate::request_context::{KafkaRequestContext, run_concurrently};

messages! {
    struct Request {
        creations: Vec<KafkaAcl> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<CreationResult> = ..;
    }

    struct CreationResult {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let results = run_concurrently(request.creations.into_iter().map(|acl| create_acl(&call, acl))).await;
    let results =
        results.into_iter().map(|(error_code, error_message)| CreationResult { error_code, error_message });
    Response { results: results.collect(), ..Default::default() }
}

async fn create_acl(call: &KafkaRequestContext, acl: KafkaAcl) -> CodeAndMessage {
    if !call.api.access.is_security_enabled() {
        return security_disabled_error();
    }
    match acl.into_rule() {
        Ok(rule) => {
            admin_code_and_message(&call.api.access.alter_acls(&call.context, vec![rule], true).await)
        }
        invalid => admin_code_and_message(&invalid),
    }
}
