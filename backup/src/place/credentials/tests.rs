//! Tests of the credential provider. All credential endpoints are mock servers on loopback.

use super::super::mock::serve;
use super::*;

const LATER: &str = "2100-01-01T00:00:00Z";

fn purse(variables: &[(&str, &str)]) -> Result<Purse, ApiError> {
    let variable = |names: &[&str]| {
        names
            .iter()
            .find_map(|name| variables.iter().find(|(known, _)| known == name))
            .map(|(_, value)| (*value).to_owned())
    };
    Purse::new(&variable, "eu-west-1")
}

fn document(key: &str) -> String {
    format!(
        r#"{{"Code":"Success","AccessKeyId":"{key}","SecretAccessKey":"s","Token":"t","Expiration":"{LATER}"}}"#
    )
}

async fn key(purse: &Purse) -> String {
    let credentials = purse
        .credentials(&Http::new(None, std::time::Duration::from_secs(40)).unwrap())
        .await
        .unwrap()
        .unwrap();
    assert_eq!((credentials.secret.as_str(), credentials.token.as_deref()), ("s", Some("t")));
    credentials.key
}

#[test]
fn nobody_is_asked_whom_the_environment_does_not_name() {
    let source = |variables: &[(&str, &str)]| purse(variables).unwrap().source;
    assert_eq!(source(&[]), Source::Nobody);
    assert_eq!(source(&[("AWS_ROLE_ARN", "arn"), ("AWS_REGION", "eu-west-1")]), Source::Nobody);
    let machine = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1");
    assert!(matches!(source(&[machine]), Source::Machine { .. }));
    assert_eq!(source(&[machine, ("AWS_EC2_METADATA_DISABLED", "True")]), Source::Nobody);
    let own = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s"), machine];
    assert_eq!(source(&own), Source::Own);
    let relative = source(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x"), machine]);
    assert!(matches!(relative, Source::Container { uri, .. } if uri == format!("{ECS}/v2/x")));
    for (uri, is_fine) in [
        ("http://127.0.0.1:8080/x", true),
        ("http://[::1]/x", true),
        ("http://localhost/x", true),
        ("https://lender.example/x", true),
        ("http://lender.example/x", false),
        ("http://10.0.0.1/x", false),
        ("nonsense", false),
    ] {
        assert_eq!(purse(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", uri)]).is_ok(), is_fine, "{uri}");
    }
}

#[tokio::test]
async fn a_container_gets_credentials_from_its_host_and_keeps_them() {
    let (url, asked) = serve(|_| (200, document("container")));
    let purse = purse(&[
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("{url}/role")),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "Basic abc"),
    ]);
    let purse = purse.unwrap();
    assert_eq!((key(&purse).await, key(&purse).await), ("container".into(), "container".into()));
    let asked: Vec<String> = asked.try_iter().collect();
    assert_eq!(asked.len(), 1);
    assert!(asked[0].starts_with("GET /role ") && asked[0].contains("authorization: Basic abc"), "{asked:?}");
}

#[tokio::test]
async fn a_token_of_the_cluster_is_good_for_a_role() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "signed+token\n").unwrap();
    let (url, asked) = serve(|_| {
        let credentials = format!(
            "<AccessKeyId>role</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{LATER}</Expiration>"
        );
        (
            200,
            format!(
                "<AssumeRoleWithWebIdentityResponse><Credentials>{credentials}</Credentials></AssumeRoleWithWebIdentityResponse>"
            ),
        )
    });
    let purse = purse(&[
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.path().to_str().unwrap()),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup"),
        ("AWS_ENDPOINT_URL_STS", &url),
    ]);
    assert_eq!(key(&purse.unwrap()).await, "role");
    let asked = asked.recv().unwrap();
    assert!(asked.contains("&RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Fbackup&"), "{asked}");
    assert!(asked.ends_with("&WebIdentityToken=signed%2Btoken"), "{asked}");
}

#[tokio::test]
async fn a_machine_that_is_named_proves_itself_and_a_refusal_is_told() {
    let (url, _asked) = serve(|request| match request.split(' ').nth(1).unwrap() {
        "/latest/api/token" if request.starts_with("PUT ") => (200, "proof".to_owned()),
        _ if !request.contains("x-aws-ec2-metadata-token: proof") => (401, String::new()),
        "/latest/meta-data/iam/security-credentials/" => (200, "backup\n".to_owned()),
        "/latest/meta-data/iam/security-credentials/backup" => (200, document("machine")),
        _ => (404, String::new()),
    });
    let machine = purse(&[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url)]).unwrap();
    assert_eq!(key(&machine).await, "machine");
    let (url, _asked) = serve(|_| (403, "<Error><Code>AccessDenied</Code></Error>".to_owned()));
    let refused = purse(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url)]).unwrap();
    let trouble =
        refused.credentials(&Http::new(None, std::time::Duration::from_secs(40)).unwrap()).await.unwrap_err();
    assert!(!trouble.may_pass && trouble.reason.contains("403 Forbidden AccessDenied"), "{trouble:?}");
}
