//! Sends every gRPC method and HTTP route without valid credentials. The lists come from the protobuf
//! descriptors and the OpenAPI document, so new methods and routes are covered automatically.

use api::CreateKeyRequest;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::uri::PathAndQuery;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use serde_json::Value;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;
use wire::pb;

use super::support::TestBroker;
use super::support::rest::{call, http};
use super::{by_broker, start, user};

/// gRPC methods that do not require authentication. `ProduceStream` opens, but rejects each request
/// individually.
const OPEN_CALLS: &[&str] =
    &["/altair.v1.Security/Login", "/altair.v1.Security/WhoAmI", "/altair.v1.Broker/ProduceStream"];
const OPEN_ROUTES: &[&str] =
    &["/api/v1/errors", "/api/v1/session", "/api/v1/session/rights", "/api/openapi.json", "/health"];

/// Returns bearer tokens that must be rejected everywhere, each with a description.
async fn worthless(broker: &TestBroker) -> Vec<(&'static str, String)> {
    let api = broker.node.api();
    user(api, "mallory", "secret").await;
    let request = CreateKeyRequest { user: "mallory".into(), ..CreateKeyRequest::default() };
    let (_, revoked) = api.create_key(&by_broker(), request).await.unwrap();
    api.delete_user(&by_broker(), "mallory".into()).await.unwrap();
    let part = |text: &str| URL_SAFE_NO_PAD.encode(text);
    let claims = r#"{"sub":"admin","iss":"x","aud":"altair","exp":9999999999}"#;
    vec![
        ("API token of a deleted user", revoked.0),
        ("an unsigned token", format!("{}.{}.", part(r#"{"alg":"none"}"#), part(claims))),
        ("token from an unknown issuer", format!("{}.{}.AAAA", part(r#"{"alg":"ES256"}"#), part(claims))),
        ("forged session", "altair_session_1.9999999999999.YWRtaW4.AAAA".to_owned()),
    ]
}

/// Returns the paths of all methods of the `altair.v1` gRPC services.
fn calls() -> Vec<String> {
    let described = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
    let files = described.file.iter().flat_map(|file| file.service.iter().map(move |one| (file, one)));
    let paths = files.flat_map(|(file, service)| {
        let name = format!("/{}.{}", file.package(), service.name());
        service.method.iter().map(move |method| format!("{name}/{}", method.name()))
    });
    paths.filter(|path| path.starts_with("/altair.v1.")).collect()
}

async fn grpc(broker: &TestBroker, path: &str, token: Option<&str>) -> Code {
    let mut client = tonic::client::Grpc::new(broker.channel().await);
    client.ready().await.unwrap();
    let mut request = Request::new(());
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    let answer =
        client.unary(request, path.parse::<PathAndQuery>().unwrap(), ProstCodec::<(), ()>::default());
    answer.await.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_of_either_door_is_served_without_a_login() {
    let broker = start().await;
    let worthless = worthless(&broker).await;
    let calls = calls();
    assert!(calls.len() > 40, "{calls:?}");
    for path in &calls {
        if !OPEN_CALLS.contains(&path.as_str()) {
            let code = grpc(&broker, path, None).await;
            // The empty request may fail validation before authentication is checked.
            let is_refused = [Code::Unauthenticated, Code::InvalidArgument].contains(&code);
            assert!(is_refused, "{path} without credentials: {code:?}");
        }
    }
    let described: Value =
        serde_json::from_str(&call(http(&broker), "GET /api/openapi.json", "", "").await.2).unwrap();
    let paths = described["paths"].as_object().unwrap();
    let mut routes = 0;
    for (path, methods) in paths.iter().filter(|(path, _)| !OPEN_ROUTES.contains(&path.as_str())) {
        for method in methods.as_object().unwrap().keys().filter(|name| *name != "parameters") {
            let place: Vec<&str> =
                path.split('/').map(|part| if part.starts_with('{') { "x" } else { part }).collect();
            let line = format!("{} {}", method.to_uppercase(), place.join("/"));
            let json = "content-type: application/json\r\n";
            let (status, _, body) = call(http(&broker), &line, json, "{}").await;
            assert!([400, 401, 426].contains(&status), "{line} without credentials: {status} {body}");
            routes += 1;
        }
    }
    assert!(routes > 40, "{routes} routes");
    // Failed authentication attempts are throttled, so the invalid tokens are tried on only a few methods.
    for (what, token) in &worthless {
        for path in calls.iter().step_by(calls.len() / 2) {
            assert_eq!(grpc(&broker, path, Some(token)).await, Code::Unauthenticated, "{path} with {what}");
        }
        let header = format!("authorization: Bearer {token}\r\n");
        assert_eq!(call(http(&broker), "GET /api/v1/topics", &header, "").await.0, 401, "{what}");
    }
}
