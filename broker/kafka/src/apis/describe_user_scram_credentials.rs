//! `DescribeUserScramCredentials`: lists the users that have SCRAM credentials, and their mechanisms.

use std::collections::BTreeMap;

use wire::scram::Hash;

use crate::call::{Call, once};
use crate::error::{NONE, of_administration};

messages! {
    struct Request {
        users: Option<Vec<Named>> = ..;
    }

    struct Named {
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
        credential_infos: Vec<Credential> = ..;
    }

    struct Credential {
        mechanism: i8 = ..;
        iterations: i32 = ..;
    }
}

pub(super) const MECHANISMS: [(i8, Hash); 2] = [(1, Hash::Sha256), (2, Hash::Sha512)];
pub(super) const RESOURCE_NOT_FOUND: i16 = 91;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let users = call.api.list_users(&call.context);
    let (error_code, error_message) = of_administration(&users);
    let users = users.unwrap_or_default().into_iter().filter(|user| user.has_password);
    let mut known: BTreeMap<String, Vec<Credential>> = users
        .map(|user| {
            let credentials = user.passwords.iter().filter_map(|(hash, iterations)| {
                let (mechanism, _) = MECHANISMS.iter().find(|(_, known)| known == hash)?;
                let iterations = i32::try_from(*iterations).unwrap_or(i32::MAX);
                Some(Credential { mechanism: *mechanism, iterations })
            });
            (user.name, credentials.collect())
        })
        .collect();
    let named: Vec<String> = request.users.into_iter().flatten().map(|user| user.name).collect();
    let wanted = if named.is_empty() { known.keys().cloned().collect() } else { once(named) };
    let answer = |user: String| match known.remove(&user) {
        Some(credential_infos) => UserResult { user, credential_infos, ..Default::default() },
        None => UserResult {
            error_code: RESOURCE_NOT_FOUND,
            error_message: Some(format!("user {user:?} does not exist or has no SCRAM credentials")),
            user,
            ..Default::default()
        },
    };
    let results = if error_code == NONE { wanted.into_iter().map(answer).collect() } else { Vec::new() };
    Response { error_code, error_message, results, ..Default::default() }
}
