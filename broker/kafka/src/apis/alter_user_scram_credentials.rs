//! `AlterUserScramCredentials`: sets and deletes SCRAM credentials. Clients send salted passwords, so the
//! broker never sees the plaintext.

use std::collections::BTreeMap;

use bytes::Bytes;
use wire::error_code::ErrorCode;
use wire::scram::{Hash, Verifier};

use super::describe_user_scram_credentials::{MECHANISMS, RESOURCE_NOT_FOUND};
use crate::error_code_mapping::{CodeAndMessage, UNSUPPORTED_SASL_MECHANISM, admin_code_and_message};
use crate::request_context::{KafkaRequestContext, run_concurrently};

messages! {
    struct Request {
        deletions: Vec<Deletion> = ..;
        upsertions: Vec<Upsertion> = ..;
    }

    struct Deletion {
        name: String = ..;
        mechanism: i8 = ..;
    }

    struct Upsertion {
        name: String = ..;
        mechanism: i8 = ..;
        iterations: i32 = ..;
        salt: Bytes = ..;
        salted_password: Bytes = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<UserResult> = ..;
    }

    struct UserResult {
        user: String = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
    }
}

const DUPLICATE_RESOURCE: i16 = 92;
const UNACCEPTABLE_CREDENTIAL: i16 = 93;

/// The changes to one user's credentials, by hash function. `None` deletes the credential.
type CredentialChanges = BTreeMap<Hash, Option<Verifier>>;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let deletions = request
        .deletions
        .into_iter()
        .map(|entry| (entry.name, hash_for_mechanism(entry.mechanism).map(|hash| (hash, None))));
    let upsertions =
        request.upsertions.into_iter().map(|entry| (entry.name.clone(), parse_upsertion(&entry)));
    // All changes for one user are applied atomically.
    let mut users: BTreeMap<String, Result<CredentialChanges, CodeAndMessage>> = BTreeMap::new();
    for (name, change) in deletions.chain(upsertions) {
        let changes = users.entry(name).or_insert_with(|| Ok(BTreeMap::new()));
        if let Ok(valid_changes) = changes
            && let Err(error) = add_change(valid_changes, change)
        {
            *changes = Err(error);
        }
    }
    let results = users.into_iter().map(|(user, changes)| alter_user(&call, user, changes));
    Response { results: run_concurrently(results).await, ..Default::default() }
}

fn add_change(
    changes: &mut CredentialChanges,
    change: Result<(Hash, Option<Verifier>), CodeAndMessage>,
) -> Result<(), CodeAndMessage> {
    let (hash, verifier) = change?;
    match changes.insert(hash, verifier) {
        None => Ok(()),
        Some(_) => reject(DUPLICATE_RESOURCE, "the same credential appears twice in the request"),
    }
}

async fn alter_user(
    call: &KafkaRequestContext,
    user: String,
    changes: Result<CredentialChanges, CodeAndMessage>,
) -> UserResult {
    let (error_code, error_message) = match changes {
        _ if user.is_empty() => (UNACCEPTABLE_CREDENTIAL, Some("the user name is empty".to_owned())),
        Err(error) => error,
        Ok(changes) => {
            match call.api.access.alter_scram_credentials(&call.context, user.clone(), changes).await {
                Err(error) if error.code == ErrorCode::UnknownUser => {
                    (RESOURCE_NOT_FOUND, admin_code_and_message::<()>(&Err(error)).1)
                }
                result => admin_code_and_message(&result),
            }
        }
    };
    UserResult { user, error_code, error_message }
}

fn reject<T>(error_code: i16, message: &str) -> Result<T, CodeAndMessage> {
    Err((error_code, Some(message.to_owned())))
}

fn hash_for_mechanism(mechanism: i8) -> Result<Hash, CodeAndMessage> {
    let entry = MECHANISMS.iter().find(|(entry, _)| *entry == mechanism);
    entry.map_or_else(
        || reject(UNSUPPORTED_SASL_MECHANISM, "the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512"),
        |(_, hash)| Ok(*hash),
    )
}

fn parse_upsertion(upsertion: &Upsertion) -> Result<(Hash, Option<Verifier>), CodeAndMessage> {
    let hash = hash_for_mechanism(upsertion.mechanism)?;
    let iterations = u32::try_from(upsertion.iterations).unwrap_or_default();
    match Verifier::of_salted(hash, &upsertion.salted_password, upsertion.salt.to_vec(), iterations) {
        Some(verifier) => Ok((hash, Some(verifier))),
        None => reject(
            UNACCEPTABLE_CREDENTIAL,
            "invalid SCRAM credential: the salted password must be as long as the hash output, the \
                 salt must be 1 to 256 bytes, and the iteration count must be between 4,096 and 16,384",
        ),
    }
}
