//! `AlterUserScramCredentials`: sets and deletes SCRAM credentials. Clients send salted passwords, so the
//! broker never sees the plaintext.

use std::collections::BTreeMap;

use bytes::Bytes;
use wire::error_code::ErrorCode;
use wire::scram::{Hash, Verifier};

use super::describe_user_scram_credentials::{MECHANISMS, RESOURCE_NOT_FOUND};
use crate::call::{Call, in_turn};
use crate::error::{Told, UNSUPPORTED_SASL_MECHANISM, of_administration};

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
type Changes = BTreeMap<Hash, Option<Verifier>>;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let gone =
        request.deletions.into_iter().map(|one| (one.name, hash(one.mechanism).map(|hash| (hash, None))));
    let given = request.upsertions.into_iter().map(|one| (one.name.clone(), password(&one)));
    // All changes for one user are applied atomically.
    let mut users: BTreeMap<String, Result<Changes, Told>> = BTreeMap::new();
    for (name, change) in gone.chain(given) {
        let changes = users.entry(name).or_insert_with(|| Ok(BTreeMap::new()));
        if let Ok(known) = changes
            && let Err(refused) = add(known, change)
        {
            *changes = Err(refused);
        }
    }
    let results = users.into_iter().map(|(user, changes)| alter(&call, user, changes));
    Response { results: in_turn(results).await, ..Default::default() }
}

fn add(changes: &mut Changes, change: Result<(Hash, Option<Verifier>), Told>) -> Result<(), Told> {
    let (hash, verifier) = change?;
    match changes.insert(hash, verifier) {
        None => Ok(()),
        Some(_) => refused(DUPLICATE_RESOURCE, "the same credential appears twice in the request"),
    }
}

async fn alter(call: &Call, user: String, changes: Result<Changes, Told>) -> UserResult {
    let (error_code, error_message) = match changes {
        Err(refused) => refused,
        Ok(changes) => match call.api.put_salted(&call.context, user.clone(), changes).await {
            Err(error) if error.code == ErrorCode::UnknownUser => {
                (RESOURCE_NOT_FOUND, of_administration::<()>(&Err(error)).1)
            }
            altered => of_administration(&altered),
        },
    };
    UserResult { user, error_code, error_message }
}

fn refused<T>(error_code: i16, why: &str) -> Result<T, Told> {
    Err((error_code, Some(why.to_owned())))
}

fn hash(mechanism: i8) -> Result<Hash, Told> {
    let known = MECHANISMS.iter().find(|(known, _)| *known == mechanism);
    known.map_or_else(
        || refused(UNSUPPORTED_SASL_MECHANISM, "the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512"),
        |(_, hash)| Ok(*hash),
    )
}

fn password(one: &Upsertion) -> Result<(Hash, Option<Verifier>), Told> {
    let hash = hash(one.mechanism)?;
    let iterations = u32::try_from(one.iterations).unwrap_or_default();
    match Verifier::of_salted(hash, &one.salted_password, one.salt.to_vec(), iterations) {
        Some(verifier) => Ok((hash, Some(verifier))),
        None => refused(
            UNACCEPTABLE_CREDENTIAL,
            "invalid SCRAM credential: the salted password must be as long as the hash output, the \
                 salt must be 1 to 256 bytes, and the iteration count must be between 4,096 and 16,384",
        ),
    }
}
