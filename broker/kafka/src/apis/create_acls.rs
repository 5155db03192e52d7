//! `CreateAcls`: converts each Kafka ACL to an Altair ACL and stores it.

use crate::acls::{Acl, disabled};
use crate::call::{Call, in_turn};
use crate::error::{Told, of_administration};

messages! {
    struct Request {
        creations: Vec<Acl> = ..;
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

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let results = in_turn(request.creations.into_iter().map(|acl| create(&call, acl))).await;
    let results =
        results.into_iter().map(|(error_code, error_message)| CreationResult { error_code, error_message });
    Response { results: results.collect(), ..Default::default() }
}

async fn create(call: &Call, acl: Acl) -> Told {
    if !call.api.is_secured() {
        return disabled();
    }
    match acl.rule() {
        Ok(rule) => of_administration(&call.api.change_rules(&call.context, vec![rule], true).await),
        refused => of_administration(&refused),
    }
}
