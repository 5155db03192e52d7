//! Tests of addresses, encryption headers, profiles and the hints for wrong settings. AWS is never contacted.

use super::*;

/// The expected hosts are those of botocore 1.45.
#[test]
fn hosts_depend_on_the_partition_and_on_fips_and_dual_stack() {
    for (region, fips, dual_stack, s3, sts) in [
        ("us-east-2", "false", "", "s3.*.amazonaws.com", "sts.*.amazonaws.com"),
        ("us-east-2", "True", "", "s3-fips.*.amazonaws.com", "sts-fips.*.amazonaws.com"),
        ("us-east-2", "", "true", "s3.dualstack.*.amazonaws.com", "sts.*.api.aws"),
        ("us-gov-west-1", "true", "", "s3-fips.*.amazonaws.com", "sts.*.amazonaws.com"),
        ("us-gov-west-1", "true", "true", "s3-fips.dualstack.*.amazonaws.com", "sts-fips.*.api.aws"),
        ("cn-north-1", "", "", "s3.*.amazonaws.com.cn", "sts.*.amazonaws.com.cn"),
        ("cn-north-1", "", "true", "s3.dualstack.*.amazonaws.com.cn", "sts.*.api.amazonwebservices.com.cn"),
        ("eusc-de-east-1", "", "", "s3.*.amazonaws.eu", "sts.*.amazonaws.eu"),
        ("us-iso-east-1", "", "", "s3.*.c2s.ic.gov", "sts.*.c2s.ic.gov"),
    ] {
        let variables = [
            ("AWS_REGION", region),
            ("AWS_USE_FIPS_ENDPOINT", fips),
            ("AWS_USE_DUALSTACK_ENDPOINT", dual_stack),
        ];
        assert_eq!(open(None, &variables).unwrap().url.host, format!("backups.{s3}").replace('*', region));
        assert_eq!(open(Some("http://localhost"), &variables).unwrap().url.host, "localhost");
        let env_var =
            |names: &[&str]| Some(variables.iter().find(|(name, _)| names.contains(name))?.1.to_owned());
        assert_eq!(AwsRegion::from_env(&env_var).sts_url(), format!("https://{sts}").replace('*', region));
    }
    open(None, &[("AWS_REGION", "cn-north-1"), ("AWS_USE_FIPS_ENDPOINT", "true")]).unwrap_err();
}

#[test]
fn addressing_style_overrides_the_default() {
    for (bucket, endpoint, addressing_style, expected) in [
        ("a.b", None, None, Some("s3.us-east-1.amazonaws.com/a.b")),
        ("a", None, Some("path"), Some("s3.us-east-1.amazonaws.com/a")),
        ("a", Some("https://s3.test:9000/x/"), Some("virtual"), Some("a.s3.test:9000/x")),
        ("a", Some("http://127.0.0.1:9000"), Some("virtual"), None),
        ("a", Some("http://[::1]"), Some("virtual"), None),
    ] {
        let settings = BucketSettings { endpoint, addressing_style, ..BucketSettings::default() };
        let url = BucketUrl::new(bucket, settings, &|_| None).ok();
        assert_eq!(url.map(|url| url.host + &url.path).as_deref(), expected);
    }
}

#[tokio::test]
async fn only_uploads_have_encryption_headers_which_are_signed_in_order() {
    let (url, requests) = serve(|_| (200, String::new()));
    let keys = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_SESSION_TOKEN", "t")];
    for (server_side_encryption, kms_key_id, algorithm) in [
        (Some("AES256"), None, "AES256"),
        (None, Some("alias/a"), "aws:kms"),
        (Some("aws:kms:dsse"), Some("alias/a"), "aws:kms:dsse"),
    ] {
        let bucket =
            open_bucket(BucketSettings { server_side_encryption, kms_key_id, ..at(&url) }, &keys).unwrap();
        bucket.put("a".into(), Bytes::new()).await.unwrap();
        let request = requests.try_recv().unwrap();
        assert!(request.contains(&format!("x-amz-server-side-encryption: {algorithm}\r")), "{request}");
        assert!(request.contains(";x-amz-security-token;x-amz-server-side-encryption"), "{request}");
        assert_eq!(request.contains("-aws-kms-key-id: alias/a\r"), kms_key_id.is_some());
        bucket.get("a".into()).await.unwrap();
        bucket.remove("a".into()).await.unwrap();
        assert!(requests.try_iter().all(|request| !request.contains("encryption")));
    }
    for (server_side_encryption, key) in [(Some("AES256"), "a"), (None, ""), (None, "a\n")] {
        open_bucket(BucketSettings { server_side_encryption, kms_key_id: Some(key), ..at(&url) }, &[])
            .unwrap_err();
    }
}

#[tokio::test]
async fn wrong_region_and_missing_credentials_get_a_hint() {
    let (header, hint) = ("x-amz-bucket-region: eu-west-1\r\n", "in region eu-west-1: set AWS_REGION");
    for (status, header, body, hint) in [
        (301, header, "", hint),
        (307, header, "", hint),
        (400, "", "<Error><Region>eu-west-1</Region></Error>", hint),
        (307, "", "", "check AWS_REGION"),
        (403, "", "", "AWS_EC2_METADATA_SERVICE_ENDPOINT="),
    ] {
        let response =
            format!("HTTP/1.1 {status} Mock\r\n{header}content-length: {}\r\n\r\n{body}", body.len());
        let bucket = open(Some(&serve_one_connection(vec![response])), &[]).unwrap();
        let error = bucket.get("a".into()).await.unwrap_err();
        assert!(error.to_string().contains(hint), "{error}");
    }
}

#[test]
fn ca_bundle_must_contain_a_certificate() {
    for file in ["Cargo.toml", "missing.pem"] {
        assert!(open(None, &[("AWS_CA_BUNDLE", file)]).unwrap_err().message.contains(file));
    }
}

#[tokio::test]
async fn profile_provides_settings_and_replaces_a_rejected_key_at_once() {
    let (url, _requests) = serve(|request| match request.contains("Credential=new/") {
        true => (200, "content".to_owned()),
        false => error_response(403, "InvalidAccessKeyId", ""),
    });
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join(".aws");
    std::fs::create_dir(&dir).unwrap();
    let config =
        "[profile shop]\nregion=eu-west-1\nendpoint_url=http://localhost\ns3=\n addressing_style=virtual";
    std::fs::write(dir.join("config"), config).unwrap();
    let variables =
        [("HOME", home.path().to_str().unwrap()), ("AWS_PROFILE", "shop"), ("AWS_DEFAULT_REGION", "auto")];
    let bucket = open(None, &variables[..2]).unwrap();
    assert_eq!((bucket.region.as_str(), bucket.url.host.as_str()), ("eu-west-1", "backups.localhost"));
    let bucket =
        open_bucket(BucketSettings { addressing_style: Some("path"), ..at(&url) }, &variables).unwrap();
    assert_eq!(bucket.region, "auto");
    for (settings, expected) in [
        ("", "found no aws_access_key_id"),
        ("aws_access_key_id=new\nrole_arn=a", "role_arn, which is not supported"),
        ("aws_access_key_id=old", "InvalidAccessKeyId"),
        ("aws_access_key_id=new", "content"),
    ] {
        std::fs::write(dir.join("credentials"), format!("[shop]\naws_secret_access_key=planted\n{settings}"))
            .unwrap();
        let result = format!("{:?}", bucket.get("a".into()).await);
        assert!(result.contains(expected) && !result.contains("planted"), "{result}");
    }
}
