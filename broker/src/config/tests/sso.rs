//! Tests for the validation of the single sign-on settings.

use super::load_text;

const VALID_FILE: &[u8] = b"security:
  oidc:
    issuer: https://login.example
  sso:
    client_id: console
    console_url: https://altair.example/
";

#[test]
fn invalid_sso_setting_is_rejected_by_name() {
    for (key, value, is_valid) in [
        ("security.oidc.issuer", "", false),
        ("security.oidc.issuer", "login.example", false),
        ("security.sso.client_id", "", false),
        ("security.sso.console_url", "http://[::1]:8080/altair/", true),
        ("security.sso.console_url", "", false),
        ("security.sso.console_url", "https://altair.example", false),
        ("security.sso.console_url", "https://altair.example/console", false),
        ("security.sso.console_url", "https://altair.example/#/", false),
        ("security.sso.console_url", "https://altair.example/?next=/", false),
        ("security.sso.console_url", "https://ann@altair.example/", false),
        ("security.sso.console_url", "ftp://altair.example/", false),
        ("security.sso.discovery_url", "http://login:8080/discovery", true),
        ("security.sso.discovery_url", "login:8080", false),
        ("security.sso.scope", "groups openid", true),
        ("security.sso.scope", "openid,groups", false),
        ("security.sso.session_ttl_ms", "13h", false),
    ] {
        match load_text(VALID_FILE, &[], &[(key, value)]) {
            Ok(_) => assert!(is_valid, "{key}={value} was accepted"),
            Err(error) => assert!(!is_valid && error.to_string().contains(key), "{key}={value}: {error}"),
        }
    }
}
