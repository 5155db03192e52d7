//! Tests for secret settings, using a test-only section: how secrets are set, and that messages never reveal
//! them.

use std::collections::BTreeMap;
use std::path::Path;

use settings::kind::Text;
use settings::{Range, Secret, SecretText, Section as _, section};

use super::super::layers::{Layered, Layers};

section! {
    /// The admin user.
    pub struct AdminConfig = "vault.admin" {
        /// Name of this user.
        pub name: String as Text [Range::Any] = "admin".to_owned();
        /// Password of this user.
        pub password: SecretText as Secret [Range::Any] = SecretText::default();
    }
}

fn read(file: &str, env: &[(&str, &str)], flags: &[(&str, &str)]) -> (AdminConfig, Layered) {
    let mut config = AdminConfig::default();
    let env: BTreeMap<_, _> =
        env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let flag = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned(), "--set".to_owned());
    let mut layers = Layers::new(vec![&mut config], &env);
    layers.add_file(Path::new("altair.yaml"), file);
    layers.add_env();
    layers.add_flags(&flags.iter().map(flag).collect::<Vec<_>>());
    let found = layers.finish();
    (config, found)
}

#[test]
fn a_secret_comes_from_every_layer_and_is_shown_as_set() {
    let key = "vault.admin.password";
    let in_file = "vault:\n  admin:\n    name: root\n    password: ${PW}\n";
    let (config, found) = read(in_file, &[("PW", "hunter2")], &[]);
    assert_eq!((config.password.reveal(), config.name.as_str()), ("hunter2", "root"));
    assert!(found.problems.is_empty() && found.warnings.is_empty(), "{found:?}");
    let shown: Vec<_> = config.keys().into_iter().map(|key| (key.path, key.value)).collect();
    assert_eq!(shown[1], (key, "(set)".to_owned()));
    assert!(!format!("{config:?}").contains("hunter2"));
    let (config, _) = read(in_file, &[("PW", "a"), ("ALTAIR_VAULT__ADMIN__PASSWORD", "hunter2")], &[]);
    assert_eq!(config.password.reveal(), "hunter2");
    let (config, found) = read("", &[], &[(key, "hunter2")]);
    assert_eq!(config.password.reveal(), "hunter2");
    let advised = found.warnings.iter().any(|warning| warning.contains("vault.admin.password_file"));
    assert!(advised, "{found:?}");
}

#[test]
fn a_secret_may_stand_in_a_file_of_its_own() {
    let dir = tempfile::tempdir().expect("create a temporary directory");
    let path = dir.path().join("password");
    std::fs::write(&path, "hunter2\n").expect("write the secret file");
    let name = path.to_str().expect("the path is UTF-8");
    let by_env = ("ALTAIR_VAULT__ADMIN__PASSWORD_FILE", name);
    let (config, found) = read("vault:\n  admin:\n    password: other\n", &[by_env], &[]);
    assert_eq!((config.password.reveal(), found.problems.len()), ("hunter2", 0), "{found:?}");
    let (_, found) = read("", &[by_env, ("ALTAIR_VAULT__ADMIN__PASSWORD", "other")], &[]);
    assert!(found.problems[0].message.contains("set twice"), "{found:?}");
    std::fs::write(&path, "\n").expect("write the secret file");
    let (_, found) = read("", &[by_env], &[]);
    assert_eq!(found.problems[0].key, "vault.admin.password_file");
}

/// Tries many malformed ways of writing a secret, and checks that no error message contains it.
#[test]
fn no_message_repeats_a_secret() {
    let wrong = [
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
    let nested = wrong.iter().map(|line| format!("vault:\n  admin:\n    {line}\n"));
    let others =
        ["hunter2\n", "vault: hunter2\n", "vault:\n  admin: hunter2\n", "[hunter2]\n", "vault: [\"hunter2\n"];
    for text in nested.chain(others.map(str::to_owned)) {
        let (_, found) = read(&text, &[("PW", "hunter2")], &[]);
        // The parser decides whether a YAML tag is an error.
        assert!(!found.problems.is_empty() || text.contains('!'), "{text}");
        let said: String = found.problems.iter().map(ToString::to_string).collect();
        assert!(!said.contains("unter"), "{text}: {said}");
    }
    for number in ["1e999", "12345"] {
        let (_, found) = read(&format!("vault:\n  admin:\n    password: {number}\n"), &[], &[]);
        assert!(!found.problems[0].to_string().contains(number), "{found:?}");
    }
}
