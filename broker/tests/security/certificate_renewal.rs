//! Tests that `altair certs create` does not drop a host unnoticed.

use std::process::Command;

#[test]
fn renewal_keeps_the_hosts_or_names_those_that_it_omits() {
    let dir = tempfile::tempdir().unwrap();
    let create = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
        let output = command.args(["certs", "create", "--out"]).arg(dir.path()).args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    let [first, _] = create(&[]);
    assert!(first.contains("for localhost, 127.0.0.1, ::1 to"), "{first}");

    let [_, warnings] = create(&["--host", "altair-1,LOCALHOST,10.0.0.1,0::1"]);
    assert!(warnings.contains("omits 127.0.0.1") && warnings.matches("omits").count() == 1, "{warnings}");

    let [renewed, warnings] = create(&[]);
    assert!(renewed.contains("for altair-1, LOCALHOST, 10.0.0.1, ::1 to"), "{renewed}");
    assert!(!warnings.contains("omits"), "{warnings}");
}
