//! Runs the harness again inside new mount, network and process namespaces.
//!
//! Everything that the harness creates there (processes, interfaces, firewall rules, mounts) belongs to these
//! namespaces, and the kernel removes it when their first process ends, for whatever reason. So nothing can
//! be left behind. Nothing outside can be touched either: there is no route out, and no name of anything that
//! was not created inside.

use std::ffi::OsString;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, ensure};

use super::{tool, workdir};

/// Tells the inner process whether it runs in its own namespaces.
const WALLS: &str = "ALTAIR_CHAOS_WALLS";
/// A folder in memory that goes with the namespaces.
const MEMORY: &str = "/run";
/// Programs required for namespaces with networks.
const NEEDED: &[(&str, &str)] = &[
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("ip", "iproute2"),
    ("iptables", "iptables"),
    ("iptables-restore", "iptables"),
];

/// Whether this machine allows namespaces with networks and firewalls.
///
/// # Errors
/// What is missing and what to do.
pub fn check() -> Result<()> {
    // Some machines allow namespaces but no firewall rules.
    let made = || tool::run("unshare", &[&unshare_args()[..], &["iptables", "--list"]].concat(), "");
    tool::needs(NEEDED).map_err(anyhow::Error::msg).and_then(|()| made()).map(drop).context(
        "the netns fabric is not available on this machine: it requires root (not in an unprivileged \
             container) and several tools; --fabric proxy requires neither",
    )
}

/// Whether this machine allows namespaces at all; enough for fabrics that do not need the network in them.
pub fn possible() -> bool {
    tool::run("unshare", &[&unshare_args()[..], &["ip", "link"]].concat(), "").is_ok()
}

/// Runs this program again with these arguments and waits for its end, `walled` in by its own namespaces or not. The
/// inner process uses `work` for temporary files, and ends when this process does, see [`enter`].
///
/// # Errors
/// If it cannot be started.
pub fn rerun(args: impl Iterator<Item = OsString>, work: &Path, walled: bool) -> Result<ExitStatus> {
    let own = std::env::current_exe().context("failed to find the current executable")?;
    let mut command = Command::new(if walled { Path::new("unshare") } else { &own });
    if walled {
        command.args(unshare_args()).arg(own);
    }
    let mut inner = command
        .args(args)
        .env(WALLS, u8::from(walled).to_string())
        .env("TMPDIR", work)
        // Ctrl-C only reaches this process, so that the inner one can clean up.
        .process_group(0)
        // Kept open as long as this process lives, and only by it.
        .stdin(Stdio::piped())
        .spawn()
        .context("failed to start the child process that runs the rounds")?;
    let lifeline = inner.stdin.take();
    let status = inner.wait().context("failed to wait for the child process that runs the rounds")?;
    drop(lifeline);
    Ok(status)
}

/// The inner process must call this first. It ends the process when the outer one ends, which was using `work`, and
/// sets up what new namespaces lack.
///
/// # Errors
/// If the kernel refuses.
pub fn enter(work: &Path) -> Result<()> {
    let work = work.to_owned();
    std::thread::Builder::new()
        .name("lifeline".to_owned())
        .spawn(move || {
            // Nothing is ever written: the read ends when the outer process does.
            let _ = std::io::stdin().read(&mut [0]);
            // Brokers may still write there, and have disks mounted in it; the next run removes the rest.
            let _ = workdir::remove(&work);
            std::process::exit(1);
        })
        .context("failed to start the thread that monitors the parent process")?;
    if is_walled() {
        // `ip netns` and `iptables` keep names and locks there, too.
        tool::run("mount", &["-t", "tmpfs", "altair-chaos", MEMORY], "")?;
        tool::run("ip", &["link", "set", "lo", "up"], "")?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")
            .context("failed to enable IP forwarding in the namespace")?;
    }
    Ok(())
}

fn is_walled() -> bool {
    std::env::var_os(WALLS).is_some_and(|walls| walls == "1")
}

/// A folder in memory that the kernel removes with the namespaces of this process, and so with everything that is mounted from it.
pub(super) fn memory() -> Result<&'static Path> {
    ensure!(is_walled(), "disk images require namespaces, which this machine does not allow");
    Ok(Path::new(MEMORY))
}

/// New namespaces for mounts, networks and processes, and for users if this process is not root.
pub fn unshare_args() -> Vec<&'static str> {
    let mut args = vec!["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
    if !rustix::process::geteuid().is_root() {
        args.push("--map-root-user");
    }
    args
}
