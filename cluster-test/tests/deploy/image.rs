//! Tests that `deploy/image.sh` rejects systems whose C library cannot resolve host names in a minimal image.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

/// Runs the script with a stub `getconf` that reports `library`, and a stub `cargo` that fails as soon as the
/// build starts.
fn run_image_script(library: &str) -> Output {
    let stub_dir = tempfile::tempdir().unwrap();
    for (name, script) in [
        ("getconf", format!("#!/bin/sh\necho '{library}'\n")),
        ("cargo", "#!/bin/sh\necho the build begins\nexit 1\n".to_owned()),
    ] {
        let path = stub_dir.path().join(name);
        std::fs::write(&path, script).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let path = format!("{}:{}", stub_dir.path().display(), std::env::var("PATH").unwrap());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/image.sh");
    Command::new("bash").arg(script).env("PATH", path).output().unwrap()
}

#[test]
fn image_script_rejects_old_glibc_before_building() {
    for (library, builds) in [("glibc 2.31", false), ("glibc 2.4", false), ("glibc 2.34", true), ("", true)] {
        let output = run_image_script(library);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.stdout == b"the build begins\n", builds, "{library}: {stderr}");
        assert_eq!(stderr.contains("try: build it on"), !builds, "{library}: {stderr}");
    }
}
