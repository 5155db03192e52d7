//! REST operations that report the state of encryption at rest and rotate its keys.

use api::BrokerEncryption;
use wire::ids::BrokerId;

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::response_struct_macro::document;

const ROTATE_PARAMETERS: &[ParameterSpec] =
    &[ParameterSpec::number("broker", 0, u32::MAX as u64, "Rotate only the keys of this broker")];

operations! {
    "GET /api/v1/encryption" "Get the state of encryption at rest on every broker" => new(encryption_status);
    "POST /api/v1/encryption/rotate" "Rotate the encryption keys: brokers reload their root keys and \
        generate a new data key"
        => new(rotate_encryption_keys), parameters(ROTATE_PARAMETERS), long_timeout();
}

document! {
    /// The state of encryption at rest in the cluster.
    #[schemars(rename = "Encryption")]
    struct EncryptionDocument from brokers: Vec<BrokerEncryption> {
        /// The brokers, ordered by ID. Check the `error` of each.
        brokers: Vec<BrokerEncryptionDocument> = brokers.into_iter().map(BrokerEncryptionDocument::from).collect(),
    }
}

document! {
    /// The state of encryption at rest on one broker.
    #[schemars(rename = "BrokerEncryption")]
    struct BrokerEncryptionDocument from broker: BrokerEncryption {
        /// The broker's `node.id`.
        id: u32 = broker.broker.0,
        /// True if the data directory is encrypted; null if there is an error.
        encrypted: Option<bool> = broker.state.as_ref().ok().map(Option::is_some),
        /// ID of the root key (master key) that the broker needs at its next start.
        root_key: Option<String> = keys.map(|keys| keys.root_key.clone()),
        /// When the current data encryption key was created, as Unix time in milliseconds.
        rotated_ms: Option<i64> = keys.map(|keys| keys.rotated_ms),
        /// Total size of the files that are encrypted with older data encryption keys.
        old_key_bytes: Option<u64> = keys.map(|keys| keys.old_key_bytes),
        /// Set if the broker's key source lacks the root key or could not be checked, so that a restart may fail.
        key_source_warning: Option<String> = keys.and_then(|keys| keys.key_source_warning.clone()),
        /// Set if the broker did not respond or the operation failed on it.
        error: Option<ProblemDocument> = broker.state.clone().err().map(ProblemDocument::from),
    } where {
        let keys = broker.state.as_ref().ok().and_then(Option::as_ref);
    }
}

async fn encryption_status(req: RestRequest) -> Result<JsonResponse<EncryptionDocument>, HttpProblem> {
    Ok(EncryptionDocument::from(req.api.encryption_status(&req.context).await?).into())
}

async fn rotate_encryption_keys(req: RestRequest) -> Result<JsonResponse<EncryptionDocument>, HttpProblem> {
    let broker = req.query.number("broker").and_then(|id| u32::try_from(id).ok()).map(BrokerId);
    Ok(EncryptionDocument::from(req.api.rotate_encryption_keys(&req.context, broker).await?).into())
}
