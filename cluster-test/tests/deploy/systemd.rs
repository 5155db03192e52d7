//! Validates the systemd unit file. The tests that run the commands of the manual check that its command
//! starts a broker.

use std::process::Command;

use anyhow::Result;
use cluster_test::harness::altair;

use super::files::workspace_root;

#[test]
fn systemd_unit_passes_verification_without_warnings() -> Result<()> {
    let text = std::fs::read_to_string(workspace_root().join("deploy/systemd/altair.service"))?;
    let install_path = "/usr/local/bin/altair ";
    assert!(text.contains(install_path), "the unit must run the binary that the manual installs");
    let dir = tempfile::tempdir()?;
    let unit = dir.path().join("altair.service");
    std::fs::write(&unit, text.replace(install_path, &format!("{} ", altair().display())))?;
    let Ok(output) = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&unit).output() else {
        test_support::skip("this test needs systemd-analyze");
        return Ok(());
    };
    let stderr = String::from_utf8_lossy(&output.stderr);
    // `systemd-analyze` only warns about unknown directives, so stderr must be checked too.
    assert!(output.status.success() && !stderr.contains("altair.service"), "{stderr}");
    Ok(())
}
