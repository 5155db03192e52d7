//! Sends every gRPC method and HTTP route without valid credentials. The lists come from the protobuf
//! descriptors and the OpenAPI document, so new methods and routes are covered automatically.

use api::CreateApiKeyRequest;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::uri::PathAndQuery;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use serde_json::Value;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;
use wire::pb;

use super::{broker_context, create_user, start};
use crate::support::TestBroker;
use crate::support::rest::{call, http};

/// gRPC methods that do not require authentication. `ProduceStream` opens, but rejects each request
/// individually.
const PUBLIC_GRPC_METHODS: &[&str] =
    &["/altair.v1.Security/Login", "/altair.v1.Security/WhoAmI", "/altair.v1.Broker/ProduceStream"];
const PUBLIC_HTTP_ROUTES: &[&str] = &[
    "/api/v1/errors",
    "/api/v1/session",
    "/api/v1/session/permissions",
    "/api/v1/session/rights",
    "/api/v1/session/sso",
    "/api/v1/session/sso-callback",
    "/api/openapi.json",
    "/health",
];

/// Returns bearer tokens that must be rejected everywhere, each with a description.
async fn invalid_tokens(broker: &TestBroker) -> Vec<(&'static str, String)> {
    let api = broker.node.api();
    create_user(api, "mallory", "secret").await;
    let request = CreateApiKeyRequest { user: "mallory".into(), ..CreateApiKeyRequest::default() };
    let (_, revoked) = api.access.create_api_key(&broker_context(), request).await.unwrap();
    api.access.delete_user(&broker_context(), "mallory".into()).await.unwrap();
    let encode = |text: &str| URL_SAFE_NO_PAD.encode(text);
    let claims = r#"{"sub":"admin","iss":"x","aud":"altair","exp":9999999999}"#;
    vec![
        ("API token of a deleted user", revoked.0),
        ("an unsigned token", format!("{}.{}.", encode(r#"{"alg":"none"}"#), encode(claims))),
        ("token from an unknown issuer", format!("{}.{}.AAAA", encode(r#"{"alg":"ES256"}"#), encode(claims))),
        ("forged session", "altair_session_1.9999999999999.YWRtaW4.AAAA".to_owned()),
    ]
}

/// Returns the paths of all methods of the `altair.v1` gRPC services.
fn grpc_method_paths() -> Vec<String> {
    let descriptors = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
    let files = descriptors
        .file
        .iter()
        .flat_map(|file| file.service.iter().map(move |descriptor| (file, descriptor)));
    let paths = files.flat_map(|(file, service)| {
        let name = format!("/{}.{}", file.package(), service.name());
        service.method.iter().map(move |method| format!("{name}/{}", method.name()))
    });
    paths.filter(|path| path.starts_with("/altair.v1.")).collect()
}

async fn call_grpc(broker: &TestBroker, path: &str, token: Option<&str>) -> Code {
    let mut client = tonic::client::Grpc::new(broker.channel().await);
    client.ready().await.unwrap();
    let mut request = Request::new(());
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    let response =
        client.unary(request, path.parse::<PathAndQuery>().unwrap(), ProstCodec::<(), ()>::default());
    response.await.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_and_http_reject_unauthenticated_requests() {
    let broker = start().await;
    let tokens = invalid_tokens(&broker).await;
    let grpc_paths = grpc_method_paths();
    assert!(grpc_paths.len() > 40, "{grpc_paths:?}");
    for path in &grpc_paths {
        if !PUBLIC_GRPC_METHODS.contains(&path.as_str()) {
            let code = call_grpc(&broker, path, None).await;
            // The empty request may fail validation before authentication is checked.
            let is_rejected = [Code::Unauthenticated, Code::InvalidArgument].contains(&code);
            assert!(is_rejected, "{path} without credentials: {code:?}");
        }
    }
    let openapi: Value =
        serde_json::from_str(&call(http(&broker), "GET /api/openapi.json", "", "").await.2).unwrap();
    let paths = openapi["paths"].as_object().unwrap();
    let mut routes = 0;
    for (path, methods) in paths.iter().filter(|(path, _)| !PUBLIC_HTTP_ROUTES.contains(&path.as_str())) {
        for method in methods.as_object().unwrap().keys().filter(|name| *name != "parameters") {
            let segments: Vec<&str> =
                path.split('/').map(|segment| if segment.starts_with('{') { "x" } else { segment }).collect();
            let request_line = format!("{} {}", method.to_uppercase(), segments.join("/"));
            let json = "content-type: application/json\r\n";
            let (status, _, body) = call(http(&broker), &request_line, json, "{}").await;
            assert!([400, 401, 426].contains(&status), "{request_line} without credentials: {status} {body}");
            routes += 1;
        }
    }
    assert!(routes > 40, "{routes} routes");
    // Failed authentication attempts are throttled, so the invalid tokens are tried on only a few methods.
    for (case, token) in &tokens {
        for path in grpc_paths.iter().step_by(grpc_paths.len() / 2) {
            assert_eq!(
                call_grpc(&broker, path, Some(token)).await,
                Code::Unauthenticated,
                "{path} with {case}"
            );
        }
        let header = format!("authorization: Bearer {token}\r\n");
        assert_eq!(call(http(&broker), "GET /api/v1/topics", &header, "").await.0, 401, "{case}");
    }
}
