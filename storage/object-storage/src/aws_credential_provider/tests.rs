//! Tests of the credential provider. All credential endpoints are mock servers on loopback.

use super::*;
use crate::mock_http_server::{error_response, serve, serve_in_order};

const FAR_FUTURE: &str = "2100-01-01T00:00:00Z";

fn provider(variables: &[(&str, &str)]) -> Result<CredentialProvider, ApiError> {
    let env_var = |names: &[&str]| {
        names
            .iter()
            .find_map(|name| variables.iter().find(|(key, _)| key == name))
            .map(|(_, value)| (*value).to_owned())
    };
    CredentialProvider::new(&env_var, "altair")
}

fn credentials_json(key: &str) -> String {
    format!(
        r#"{{"Code":"Success","AccessKeyId":"{key}","SecretAccessKey":"s","Token":"t","Expiration":"{FAR_FUTURE}"}}"#
    )
}

async fn fetch_access_key(provider: &CredentialProvider) -> String {
    let credentials = provider
        .credentials(&HttpClient::new(|_| None, std::time::Duration::from_secs(40)).unwrap())
        .await
        .unwrap()
        .unwrap();
    assert_eq!((credentials.secret.as_str(), credentials.token.as_deref()), ("s", Some("t")));
    credentials.key
}

#[test]
fn credential_source_is_used_only_if_configured() {
    let source = |variables: &[(&str, &str)]| provider(variables).unwrap().source;
    assert_eq!(source(&[]), CredentialSource::Anonymous);
    assert_eq!(source(&[("AWS_ROLE_ARN", "arn"), ("AWS_REGION", "eu-west-1")]), CredentialSource::Anonymous);
    let imds = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1");
    assert!(matches!(source(&[imds]), CredentialSource::InstanceMetadata { .. }));
    assert_eq!(source(&[imds, ("AWS_EC2_METADATA_DISABLED", "True")]), CredentialSource::Anonymous);
    let static_vars = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s"), imds];
    assert_eq!(source(&static_vars), CredentialSource::Static);
    assert_eq!(source(&[("HOME", "/home/a")]), CredentialSource::Anonymous);
    assert_eq!(source(&[("AWS_PROFILE", "a"), imds]), source(&[imds]));
    let role =
        source(&[("AWS_ROLE_ARN", "a"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "a"), ("AWS_REGION", "cn-north-1")]);
    assert!(matches!(role, CredentialSource::WebIdentity { sts, .. } if sts.ends_with(".amazonaws.com.cn")));
    let relative = source(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x"), imds]);
    assert!(
        matches!(relative, CredentialSource::Container { uri, .. } if uri == format!("{ECS_ENDPOINT}/v2/x"))
    );
    for (uri, is_accepted) in [
        ("http://127.0.0.1:8080/x", true),
        ("http://[::1]/x", true),
        ("http://localhost/x", true),
        ("https://lender.example/x", true),
        ("http://lender.example/x", false),
        ("http://10.0.0.1/x", false),
        ("nonsense", false),
    ] {
        assert_eq!(provider(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", uri)]).is_ok(), is_accepted, "{uri}");
    }
}

#[tokio::test]
async fn container_credentials_are_fetched_and_cached() {
    let (url, requests) = serve(|_| (200, credentials_json("container")));
    let provider = provider(&[
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("{url}/role")),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "Basic abc"),
    ]);
    let provider = provider.unwrap();
    assert_eq!(
        (fetch_access_key(&provider).await, fetch_access_key(&provider).await),
        ("container".into(), "container".into())
    );
    let requests: Vec<String> = requests.try_iter().collect();
    assert_eq!(requests.len(), 1);
    assert!(
        requests[0].starts_with("GET /role ") && requests[0].contains("authorization: Basic abc"),
        "{requests:?}"
    );
}

#[tokio::test]
async fn web_identity_token_is_exchanged_for_role_credentials() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "signed+token\n").unwrap();
    let (url, requests) = serve(|_| {
        let credentials = format!(
            "<AccessKeyId>role</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{FAR_FUTURE}</Expiration>"
        );
        (
            200,
            format!(
                "<AssumeRoleWithWebIdentityResponse><Credentials>{credentials}</Credentials></AssumeRoleWithWebIdentityResponse>"
            ),
        )
    });
    let provider = provider(&[
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.path().to_str().unwrap()),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup"),
        ("AWS_ENDPOINT_URL_STS", &url),
    ]);
    assert_eq!(fetch_access_key(&provider.unwrap()).await, "role");
    let requests = requests.recv().unwrap();
    assert!(requests.contains("&RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Fbackup&"), "{requests}");
    assert!(requests.ends_with("&WebIdentityToken=signed%2Btoken"), "{requests}");
}

#[tokio::test]
async fn imds_uses_session_token_and_rejection_is_reported() {
    let (url, _requests) = serve(|request| match request.split(' ').nth(1).unwrap() {
        "/latest/api/token" if request.starts_with("PUT ") => (200, "proof".to_owned()),
        _ if !request.contains("x-aws-ec2-metadata-token: proof") => (401, String::new()),
        "/latest/meta-data/iam/security-credentials/" => (200, "backup\n".to_owned()),
        "/latest/meta-data/iam/security-credentials/backup" => (200, credentials_json("machine")),
        _ => (404, String::new()),
    });
    let imds = provider(&[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url)]).unwrap();
    assert_eq!(fetch_access_key(&imds).await, "machine");
    let (url, _requests) = serve(|_| (403, "<Error><Code>AccessDenied</Code></Error>".to_owned()));
    let denied = provider(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url)]).unwrap();
    let error = denied
        .credentials(&HttpClient::new(|_| None, std::time::Duration::from_secs(40)).unwrap())
        .await
        .unwrap_err();
    assert!(!error.is_transient && error.reason.contains("403 Forbidden AccessDenied"), "{error:?}");
}

#[tokio::test]
async fn refresh_is_shared_and_may_fail_until_the_credentials_expire() {
    let outage = error_response(400, "IDPCommunicationError", "cannot check planted");
    let responses =
        vec![(200, credentials_json("old")), outage.clone(), (200, credentials_json("new")), outage];
    let (url, requests) = serve_in_order(responses);
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "planted");
    let provider = provider(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url), token]).unwrap();
    let http = HttpClient::new(|_| None, Duration::from_secs(40)).unwrap();
    for expected in ["old", "old", "new"] {
        let results = futures::future::try_join_all([(); 5].map(|()| provider.credentials(&http))).await;
        assert_eq!(results.unwrap().remove(0).unwrap().key, expected);
        assert_eq!(requests.try_iter().count(), 1);
        provider.cached.lock().unwrap().as_mut().unwrap().refresh_at_ms = 0;
    }
    provider.cached.lock().unwrap().as_mut().unwrap().expires_at_ms = 0;
    let error = provider.credentials(&http).await.unwrap_err();
    assert!(error.is_transient && error.reason.ends_with("cannot check ***"), "{error:?}");
}

#[tokio::test]
async fn credentials_file_is_read_again_and_may_be_incomplete_for_a_while() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let provider = provider(&[("AWS_SHARED_CREDENTIALS_FILE", file.path().to_str().unwrap())]).unwrap();
    for (key, expected) in [("old", "old"), ("", "old"), ("new", "new")] {
        let text =
            format!("[default]\naws_secret_access_key=s\naws_session_token=t\naws_access_key_id={key}");
        std::fs::write(&file, text).unwrap();
        assert_eq!(fetch_access_key(&provider).await, expected);
        provider.cached.lock().unwrap().as_mut().unwrap().refresh_at_ms -= 2 * MIN_REFRESH_INTERVAL_MS;
    }
}
