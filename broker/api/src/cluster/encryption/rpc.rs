//! The inter-broker RPCs for encryption at rest, and their protobuf conversions. The requests have no fields.

use bytes::Bytes;
use engine::raft::PeerRpcError;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::BrokerId;
use wire::{internal, pb};

use super::types::{BrokerEncryption, EncryptionKeyState};
use crate::Api;
use crate::cluster::rpc::PING;
use crate::routing::peer_rpc::{
    PEER_RPC_TIMEOUT, UNKNOWN_METHOD_ERROR, encode, map_peer_error, map_read_error,
};

pub(crate) const STATUS: u8 = 40;
pub(crate) const ROTATE: u8 = 41;

/// Converts a broker's state to its protocol message.
#[must_use]
pub fn broker_encryption_to_proto(
    BrokerEncryption { broker, state }: BrokerEncryption,
) -> pb::BrokerEncryption {
    let unencrypted = pb::BrokerEncryption { broker: broker.0, ..pb::BrokerEncryption::default() };
    match state {
        Ok(Some(EncryptionKeyState { root_key, rotated_ms, old_key_bytes, key_source_warning })) => {
            pb::BrokerEncryption {
                encrypted: true,
                root_key,
                rotated_ms,
                old_key_bytes,
                key_source_warning,
                ..unencrypted
            }
        }
        Ok(None) => unencrypted,
        Err(error) => pb::BrokerEncryption { error: Some(error.into()), ..unencrypted },
    }
}

pub(crate) async fn handle_rpc(api: &Api, method: u8) -> Bytes {
    let state = run_local(api, method).await;
    encode(Ok(broker_encryption_to_proto(BrokerEncryption { broker: api.access.broker_id, state })))
}

pub(super) async fn run_local(api: &Api, method: u8) -> Result<Option<EncryptionKeyState>, ApiError> {
    let Some(encryption) = &api.encryption else { return Ok(None) };
    if method == ROTATE {
        encryption.rotate().await?;
    }
    encryption.state().await.map(Some)
}

pub(super) async fn call(
    api: &Api,
    broker: BrokerId,
    method: u8,
    deadline: Instant,
) -> Result<Option<EncryptionKeyState>, ApiError> {
    let remaining = || deadline.saturating_duration_since(Instant::now());
    // The method may take long, so a ping with a short timeout first detects a broker that is down.
    let (request, timeout) = (internal::PingRequest {}, remaining().min(PEER_RPC_TIMEOUT));
    match api.routing.try_call_peer::<internal::PingResponse>(broker, PING, &request, timeout).await {
        Ok(_) | Err(PeerRpcError::Rejected(_)) => {}
        Err(error) => return Err(map_read_error(map_peer_error(broker, &error))),
    }
    let response =
        match api.routing.try_call_peer(broker, method, &pb::EncryptionStatusRequest {}, remaining()).await {
            // A version that lacks the method cannot encrypt.
            Err(PeerRpcError::Rejected(reason)) if reason == UNKNOWN_METHOD_ERROR => return Ok(None),
            response => response.map_err(|error| map_peer_error(broker, &error))?,
        };
    let pb::BrokerEncryption {
        error,
        encrypted,
        root_key,
        rotated_ms,
        old_key_bytes,
        key_source_warning,
        ..
    } = response?;
    match error {
        Some(error) => Err(error.into()),
        None => Ok(encrypted.then_some(EncryptionKeyState {
            root_key,
            rotated_ms,
            old_key_bytes,
            key_source_warning,
        })),
    }
}
