//! The inter-broker RPCs for encryption at rest, and their protobuf conversions. The requests have no fields.

use engine::raft::PeerRpcError;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::BrokerId;
use wire::{internal, pb};

use super::types::{BrokerEncryption, EncryptionKeyState};
use crate::Api;
use crate::cluster::rpc::PING;
use crate::routing::peer_rpc::{
    PEER_RPC_TIMEOUT, PeerHandlers, PeerMethod, UNKNOWN_METHOD_ERROR, map_peer_error, map_read_error,
};

const STATUS: PeerMethod<pb::EncryptionStatusRequest, pb::BrokerEncryption> = PeerMethod::control(40);
const ROTATE: PeerMethod<pb::EncryptionStatusRequest, pb::BrokerEncryption> = PeerMethod::control(41);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAction {
    Describe,
    Rotate,
}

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

pub(crate) fn register(handlers: &mut PeerHandlers<Api>) {
    for (method, action) in [(STATUS, KeyAction::Describe), (ROTATE, KeyAction::Rotate)] {
        handlers.add(method, move |api, _| async move {
            let state = run_local(&api, action).await;
            Ok(broker_encryption_to_proto(BrokerEncryption { broker: api.access.broker_id, state }))
        });
    }
}

pub(super) async fn run_local(api: &Api, action: KeyAction) -> Result<Option<EncryptionKeyState>, ApiError> {
    let Some(encryption) = &api.encryption else { return Ok(None) };
    if action == KeyAction::Rotate {
        encryption.rotate().await?;
    }
    encryption.state().await.map(Some)
}

pub(super) async fn call(
    api: &Api,
    broker: BrokerId,
    action: KeyAction,
    deadline: Instant,
) -> Result<Option<EncryptionKeyState>, ApiError> {
    let remaining = || deadline.saturating_duration_since(Instant::now());
    // The method may take long, so a ping with a short timeout first detects a broker that is down.
    let (request, timeout) = (internal::PingRequest {}, remaining().min(PEER_RPC_TIMEOUT));
    match api.routing.try_call_peer(broker, PING, &request, timeout).await {
        Ok(_) | Err(PeerRpcError::Rejected(_)) => {}
        Err(error) => return Err(map_read_error(map_peer_error(broker, &error))),
    }
    let method = if action == KeyAction::Rotate { ROTATE } else { STATUS };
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
