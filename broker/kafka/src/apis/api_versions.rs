//! `ApiVersions`: reports the supported APIs, versions and features.

use std::ops::RangeFrom;

use crate::call::Call;
use crate::error::{NONE, UNSUPPORTED_VERSION};
use crate::header::Known;

messages! {
    struct Request {
        client_software_name: String = 3..;
        client_software_version: String = 3..;
    }

    struct Response {
        error_code: i16 = ..;
        api_keys: Vec<ApiVersion> = ..;
        throttle_time_ms: i32 = 1..;
    }
    tags {
        0 supported_features: Vec<Supported> = KNOWS_VERSION_0;
        1 finalized_features_epoch: i64 = 3.. => -1;
        2 finalized_features: Vec<Finalized> = 3..;
    }

    struct Supported {
        name: String = ..;
        min_version: i16 = ..;
        max_version: i16 = ..;
    }

    struct Finalized {
        name: String = ..;
        max_version_level: i16 = ..;
        min_version_level: i16 = ..;
    }

    struct ApiVersion {
        api_key: i16 = ..;
        min_version: i16 = ..;
        max_version: i16 = ..;
    }
}

/// API key of `Produce`, which is advertised from version 0. librdkafka before 2.6 disables compression
/// unless the broker advertises that version, although it never uses it.
const NAMED_FROM_0: i16 = 0;
/// The versions whose responses include the supported features. Java clients before 3.9 use older versions,
/// and fail on a feature whose minimum version is 0.
const KNOWS_VERSION_0: RangeFrom<i16> = 4..;
/// The `transaction.version` in which every transaction has its own producer epoch (KIP-890).
const EPOCH_FOR_EACH: i16 = 2;

pub(super) async fn handle(call: Call, _: Request) -> Response {
    let api_keys = call.settings.apis.iter().map(row).collect();
    let answer = Response { error_code: NONE, api_keys, ..Default::default() };
    let Some(level) = call.api.level_with_transactions() else { return answer };
    let (name, newest) = ("transaction.version".to_owned(), EPOCH_FOR_EACH);
    Response {
        supported_features: vec![Supported { name: name.clone(), min_version: 0, max_version: newest }],
        finalized_features_epoch: level.into(),
        finalized_features: vec![Finalized { name, max_version_level: newest, min_version_level: newest }],
        ..answer
    }
}

/// Builds the response to an unsupported version of `ApiVersions`. It is encoded as version 0, and the client
/// retries with a supported version.
pub(super) fn unsupported(own: &Known) -> Response {
    Response { error_code: UNSUPPORTED_VERSION, api_keys: vec![row(own)], ..Default::default() }
}

fn row(api: &Known) -> ApiVersion {
    let min_version = if api.key == NAMED_FROM_0 { 0 } else { api.oldest };
    ApiVersion { api_key: api.key, min_version, max_version: api.newest }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::codec::{Field as _, Reader, Version, Writer};

    #[test]
    fn clients_that_fail_at_a_version_0_hear_of_none() {
        let feature = Supported { name: "transaction.version".to_owned(), min_version: 0, max_version: 2 };
        let answer = Response { supported_features: vec![feature], ..Default::default() };
        let told = |number| {
            let version = || Version { number, is_flexible: true };
            let mut writer = Writer::new(version());
            answer.write(&mut writer);
            let written = Bytes::from(writer.done().concat());
            Response::read(&mut Reader::new(written, version())).map(|read| read.supported_features.len())
        };
        assert_eq!((told(3), told(4)), (Ok(0), Ok(1)));
    }
}
