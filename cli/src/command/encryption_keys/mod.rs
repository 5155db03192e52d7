//! The `encryption` command: shows the state of encryption at rest and rotates its keys.

pub(crate) mod args;

use wire::api_error::ApiError;
use wire::pb;

use self::args::EncryptionCommand;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, TIMEOUT, UNAVAILABLE, exit_code};
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;

kind! {
    BROKERS = "brokers" [
        id "BROKER" Number, encrypted "ENCRYPTED", root_key "ROOT KEY", rotated_ms "ROTATED" Time,
        old_key_bytes "OLD KEY BYTES" Size
    ] row(broker: &pb::BrokerEncryption)
    id: "number", "broker ID" = broker.broker;
    encrypted: "boolean or null", "true if the data directory is encrypted; null if there is an error"
        = broker.error.is_none().then_some(broker.encrypted);
    root_key: "string or null", "ID of the root key (master key) that the broker needs at its next start"
        = broker.encrypted.then_some(&broker.root_key);
    rotated_ms: "number or null", "when the current data encryption key was created, in milliseconds since \
        the Unix epoch"
        = broker.encrypted.then_some(broker.rotated_ms);
    old_key_bytes: "number or null", "total size of the files that are encrypted with older data encryption \
        keys"
        = broker.encrypted.then_some(broker.old_key_bytes);
    key_source_warning: "string or null", "set if the key source lacks the root key or could not be checked"
        = broker.key_source_warning.as_ref();
    error: "string or null", "the error, if the broker did not respond or the operation failed on it" = error(broker).map(|error| describe(&error));
}

pub(crate) async fn run(context: &CommandContext, command: EncryptionCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&BROKERS)?;
    let admin = context.client()?.admin();
    let (brokers, is_rotation) = match command {
        EncryptionCommand::Status => {
            let request = context.log_request("Admin/EncryptionStatus", pb::EncryptionStatusRequest {});
            (admin.encryption_status(request).await?.brokers, false)
        }
        EncryptionCommand::Rotate { broker } => {
            let request =
                context.log_request("Admin/RotateEncryptionKeys", pb::RotateEncryptionKeysRequest { broker });
            (admin.rotate_encryption_keys(request).await?.brokers, true)
        }
    };
    let errors: Vec<(u32, ApiError)> =
        brokers.iter().filter_map(|broker| Some((broker.broker, error(broker)?))).collect();
    let warnings = errors.iter().map(|(id, error)| format!("broker {id}: {}", describe(error)));
    let key_warnings = brokers.iter().filter_map(|broker| {
        Some(format!("broker {}: {}", broker.broker, broker.key_source_warning.as_ref()?))
    });
    stderr_messages::warn(&warnings.chain(key_warnings).collect::<Vec<_>>());
    let exit_codes = errors.iter().map(|(_, error)| match exit_code(error.code) {
        TIMEOUT => UNAVAILABLE,
        code => code,
    });
    let failure = exit_codes.max().filter(|_| is_rotation);
    let note = "the rotation is incomplete: keep the old root keys, and repeat the rotation for the \
        remaining brokers";
    context.out.show(
        CommandOutput::list(&BROKERS, brokers.iter().map(row).collect()).note_if(failure.is_some(), note),
    )?;
    failure.map_or(Ok(()), |code| Err(CommandFailure::Reported(code)))
}

fn error(broker: &pb::BrokerEncryption) -> Option<ApiError> {
    broker.error.clone().map(ApiError::from)
}

fn describe(error: &ApiError) -> String {
    let separator = if error.reason.is_empty() { "" } else { ": " };
    format!("{}{separator}{} ({})", error.message, error.reason, error.code.code())
}
