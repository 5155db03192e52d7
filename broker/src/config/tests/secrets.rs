//! Tests for secret settings, using a test-only section: how secrets are set, and that messages never reveal
//! them.

use std::collections::BTreeMap;
use std::path::Path;

use settings::setting_types::StringSetting;
use settings::{AllowedRange, ConfigSection as _, SecretSettingType, SecretText, section};

use super::super::layered_builder::{LayerOriginsAndProblems, LayeredConfigBuilder};

section! {
    /// The admin user.
    pub struct AdminConfig = "vault.admin" {
        /// Name of this user.
        pub name: String as StringSetting [AllowedRange::Any] = "admin".to_owned();
        /// Password of this user.
        pub password: SecretText as SecretSettingType [AllowedRange::Any] = SecretText::default();
    }
}

fn apply_layers(
    file: &str,
    env: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> (AdminConfig, LayerOriginsAndProblems) {
    let mut config = AdminConfig::default();
    let env: BTreeMap<_, _> =
        env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let flag = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned(), "--set".to_owned());
    let mut layers = LayeredConfigBuilder::new(vec![&mut config], &env);
    layers.add_file(Path::new("altair.yaml"), file);
    layers.add_env();
    layers.add_flags(&flags.iter().map(flag).collect::<Vec<_>>());
    let outcome = layers.finish();
    (config, outcome)
}

#[test]
fn secret_can_be_set_in_every_layer_and_is_redacted() {
    let key = "vault.admin.password";
    let yaml = "vault:\n  admin:\n    name: root\n    password: ${PW}\n";
    let (config, outcome) = apply_layers(yaml, &[("PW", "hunter2")], &[]);
    assert_eq!((config.password.reveal(), config.name.as_str()), ("hunter2", "root"));
    assert!(outcome.problems.is_empty() && outcome.warnings.is_empty(), "{outcome:?}");
    let values: Vec<_> = config.keys().into_iter().map(|key| (key.path, key.value)).collect();
    assert_eq!(values[1], (key, "(set)".to_owned()));
    assert!(!format!("{config:?}").contains("hunter2"));
    let (config, _) = apply_layers(yaml, &[("PW", "a"), ("ALTAIR_VAULT__ADMIN__PASSWORD", "hunter2")], &[]);
    assert_eq!(config.password.reveal(), "hunter2");
    let (config, outcome) = apply_layers("", &[], &[(key, "hunter2")]);
    assert_eq!(config.password.reveal(), "hunter2");
    let suggests_file = outcome.warnings.iter().any(|warning| warning.contains("vault.admin.password_file"));
    assert!(suggests_file, "{outcome:?}");
}

#[test]
fn secret_can_be_read_from_a_file() {
    let dir = tempfile::tempdir().expect("create a temporary directory");
    let path = dir.path().join("password");
    std::fs::write(&path, "hunter2\n").expect("write the secret file");
    let name = path.to_str().expect("the path is UTF-8");
    let by_env = ("ALTAIR_VAULT__ADMIN__PASSWORD_FILE", name);
    let (config, outcome) = apply_layers("vault:\n  admin:\n    password: other\n", &[by_env], &[]);
    assert_eq!((config.password.reveal(), outcome.problems.len()), ("hunter2", 0), "{outcome:?}");
    let (_, outcome) = apply_layers("", &[by_env, ("ALTAIR_VAULT__ADMIN__PASSWORD", "other")], &[]);
    assert!(outcome.problems[0].message.contains("set twice"), "{outcome:?}");
    std::fs::write(&path, "\n").expect("write the secret file");
    let (_, outcome) = apply_layers("", &[by_env], &[]);
    assert_eq!(outcome.problems[0].key, "vault.admin.password_file");
}

/// Tries many malformed ways of writing a secret, and checks that no error message contains it.
#[test]
fn error_messages_never_contain_a_secret() {
    let malformed = [
        "password: hunter2${",
        "password: ${hunter2}",
        "password: ${PW}${hunter2}",
        "password: [hunter2]",
        "password: [\"${hunter2\"]",
        "password: {hunter2: 1}",
        "password: \"hunter2",
        "password: 'hunter2' hunter2",
        "password: \"\\hunter2\"",
        "password: !hunter2 a",
        "password: !!int hunter2",
        "password: *hunter2",
        "password: @hunter2",
        "password: a: hunter2",
        "password: {hunter2",
        "password_file: /nonexistent/hunter2",
        "password_file: ${hunter2",
        "password_file: [hunter2]",
        "passwrd: hunter2",
        "hunter2",
    ];
    let nested = malformed.iter().map(|line| format!("vault:\n  admin:\n    {line}\n"));
    let others =
        ["hunter2\n", "vault: hunter2\n", "vault:\n  admin: hunter2\n", "[hunter2]\n", "vault: [\"hunter2\n"];
    for text in nested.chain(others.map(str::to_owned)) {
        let (_, outcome) = apply_layers(&text, &[("PW", "hunter2")], &[]);
        // The parser decides whether a YAML tag is an error.
        assert!(!outcome.problems.is_empty() || text.contains('!'), "{text}");
        let messages: String = outcome.problems.iter().map(ToString::to_string).collect();
        assert!(!messages.contains("unter"), "{text}: {messages}");
    }
    for number in ["1e999", "12345"] {
        let (_, outcome) = apply_layers(&format!("vault:\n  admin:\n    password: {number}\n"), &[], &[]);
        assert!(!outcome.problems[0].to_string().contains(number), "{outcome:?}");
    }
}
