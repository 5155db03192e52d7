//! `DescribeUserScramCredentials`: lists the users that have SCRAM credentials, and their mechanisms.

use std::collections::BTreeMap;

use wire::collect_map::CollectMap;
use wire::scram::Hash;

use crate::error_code_mapping::{NONE, admin_code_and_message};
use crate::request_context::{KafkaRequestContext, deduplicate};

messages! {
    struct Request {
        users: Option<Vec<UserName>> = ..;
    }

    struct UserName {
        name: String = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        results: Vec<UserResult> = ..;
    }

    struct UserResult {
        user: String = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        credential_infos: Vec<CredentialInfo> = ..;
    }

    struct CredentialInfo {
        mechanism: i8 = ..;
        iterations: i32 = ..;
    }
}

pub(super) const MECHANISMS: [(i8, Hash); 2] = [(1, Hash::Sha256), (2, Hash::Sha512)];
pub(super) const RESOURCE_NOT_FOUND: i16 = 91;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let users = call.api.access.list_users(&call.context);
    let (error_code, error_message) = admin_code_and_message(&users);
    let users = users.unwrap_or_default().into_iter().filter(|user| user.has_password);
    let mut credentials_by_user: BTreeMap<String, Vec<CredentialInfo>> = users
        .map(|user| {
            let credentials = user.scram_credentials.iter().filter_map(|(hash, iterations)| {
                let (mechanism, _) = MECHANISMS.iter().find(|(_, candidate)| candidate == hash)?;
                let iterations = i32::try_from(*iterations).unwrap_or(i32::MAX);
                Some(CredentialInfo { mechanism: *mechanism, iterations })
            });
            (user.name, credentials.collect())
        })
        .collect_map();
    let requested: Vec<String> = request.users.into_iter().flatten().map(|user| user.name).collect();
    let user_names = if requested.is_empty() {
        credentials_by_user.keys().cloned().collect()
    } else {
        deduplicate(requested)
    };
    let describe_user = |user: String| match credentials_by_user.remove(&user) {
        Some(credential_infos) => UserResult { user, credential_infos, ..Default::default() },
        None => UserResult {
            error_code: RESOURCE_NOT_FOUND,
            error_message: Some(format!(
                "user {:?} does not exist or has no SCRAM credentials",
                wire::redaction::redact(&*user)
            )),
            user,
            ..Default::default()
        },
    };
    let results =
        if error_code == NONE { user_names.into_iter().map(describe_user).collect() } else { Vec::new() };
    Response { error_code, error_message, results, ..Default::default() }
}
