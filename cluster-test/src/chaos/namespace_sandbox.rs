//! Re-executes the harness inside new mount, network and PID namespaces.
//!
//! Everything that the harness creates there (processes, interfaces, firewall rules, mounts) belongs to these
//! namespaces, and the kernel removes it when their first process exits for any reason, so nothing is left
//! behind. The harness cannot affect the host either: there is no route out of the sandbox, and only
//! resources created inside it can be named.

use std::ffi::OsString;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result, ensure};

use super::{system_command, workdir};

/// Environment variable that tells the child process whether it runs in its own namespaces.
const SANDBOXED_ENV_VAR: &str = "ALTAIR_CHAOS_WALLS";
/// Mount point of a tmpfs that is removed together with the namespaces.
const TMPFS_DIR: &str = "/run";
/// The executables that network namespaces require, and the packages that provide them.
const REQUIRED_TOOLS: &[(&str, &str)] = &[
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("ip", "iproute2"),
    ("iptables", "iptables"),
    ("iptables-restore", "iptables"),
];

/// Checks that this machine allows network namespaces with firewall rules.
///
/// # Errors
/// Fails if it does not. The error says what is missing and how to proceed.
pub fn check_netns_support() -> Result<()> {
    // Some machines allow namespaces but no firewall rules.
    let probe =
        || system_command::run("unshare", &[&unshare_args()[..], &["iptables", "--list"]].concat(), "");
    system_command::check_installed(REQUIRED_TOOLS)
        .map_err(anyhow::Error::msg)
        .and_then(|()| probe())
        .map(drop)
        .context(
            "the netns fabric is not available on this machine: it requires root (not in an unprivileged \
             container) and several tools; --fabric proxy requires neither",
        )
}

/// Returns whether this machine allows namespaces at all, which is sufficient for fabrics that need no
/// firewall rules.
pub fn is_supported() -> bool {
    system_command::run("unshare", &[&unshare_args()[..], &["ip", "link"]].concat(), "").is_ok()
}

/// Re-executes this binary with `args` and waits for it to exit. If `sandboxed` is set, the child runs in its
/// own namespaces. The child uses `work_dir` for temporary files and exits when this process does; see
/// [`enter`]. If `may_freeze_disks` is set, a watchdog thaws the disk images when either process is killed.
///
/// # Errors
/// Fails if the child process cannot be started.
pub fn run_child(
    args: impl Iterator<Item = OsString>,
    work_dir: &Path,
    sandboxed: bool,
    may_freeze_disks: bool,
) -> Result<ExitStatus> {
    let current_exe = std::env::current_exe().context("failed to find the current executable")?;
    let mut command = Command::new(if sandboxed { Path::new("unshare") } else { &current_exe });
    if sandboxed {
        command.args(unshare_args()).arg(current_exe);
    }
    let mut child = command
        .args(args)
        .env(SANDBOXED_ENV_VAR, u8::from(sandboxed).to_string())
        .env("TMPDIR", work_dir)
        // Ctrl-C then reaches only this process, which gives the child a chance to clean up.
        .process_group(0)
        // Only this process holds the write end of the pipe, so the pipe closes when this process exits.
        .stdin(Stdio::piped())
        .spawn()
        .context("failed to start the child process that runs the rounds")?;
    let keepalive_pipe = child.stdin.take();
    let watchdog =
        (sandboxed && may_freeze_disks).then(|| start_thaw_watchdog(child.id(), work_dir)).transpose()?;
    let status = child.wait().context("failed to wait for the child process that runs the rounds")?;
    drop(keepalive_pipe);
    if let Some(mut watchdog) = watchdog {
        watchdog.wait().context("failed to wait for the watchdog that thaws the disks")?;
    }
    Ok(status)
}

fn start_thaw_watchdog(unshare_pid: u32, work_dir: &Path) -> Result<Child> {
    Command::new("bash")
        .args(["-c", include_str!("thaw_watchdog.sh"), "thaw_watchdog"])
        .arg(unshare_pid.to_string())
        .arg(work_dir)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("failed to start the watchdog that thaws the disks")
}

/// Initializes the child process, which must call this first. Starts a thread that removes `work_dir` and
/// exits when the parent process exits, and sets up a tmpfs, the loopback interface and IP forwarding in the
/// new namespaces.
///
/// # Errors
/// Fails if the thread cannot be started or the kernel rejects the setup.
pub fn enter(work_dir: &Path) -> Result<()> {
    let work_dir = work_dir.to_owned();
    std::thread::Builder::new()
        .name("lifeline".to_owned())
        .spawn(move || {
            // The parent never writes to the pipe, so the read returns only when the parent exits.
            let _ = std::io::stdin().read(&mut [0]);
            // This can fail, because brokers may still be writing there or have disks mounted there. The next
            // run removes what remains.
            let _ = workdir::remove(&work_dir);
            std::process::exit(1);
        })
        .context("failed to start the thread that monitors the parent process")?;
    if is_sandboxed() {
        // `ip netns` and `iptables` also keep their names and locks in this directory.
        system_command::run("mount", &["-t", "tmpfs", "altair-chaos", TMPFS_DIR], "")?;
        system_command::run("ip", &["link", "set", "lo", "up"], "")?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")
            .context("failed to enable IP forwarding in the namespace")?;
    }
    Ok(())
}

fn is_sandboxed() -> bool {
    std::env::var_os(SANDBOXED_ENV_VAR).is_some_and(|value| value == "1")
}

/// Returns an in-memory directory that the kernel removes with this process's namespaces, together with
/// everything mounted from it.
pub(super) fn tmpfs_dir() -> Result<&'static Path> {
    ensure!(is_sandboxed(), "disk images require namespaces, which this machine does not allow");
    Ok(Path::new(TMPFS_DIR))
}

/// Returns the `unshare` arguments that create new mount, network and PID namespaces, plus a user namespace
/// if this process is not root.
pub fn unshare_args() -> Vec<&'static str> {
    let mut args = vec!["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
    if !rustix::process::geteuid().is_root() {
        args.push("--map-root-user");
    }
    args
}
