//! Runs the `sh` blocks of the manual's pages as written, in order, in a single shell inside an isolated
//! network namespace.
//!
//! Host names are replaced with loopback addresses, and each machine's `/etc` and `/var` with directories
//! inside the test's temporary directory; see [`machines.sh`](machines.sh). The sentence before a block
//! determines where it runs: "on each machine", "on one machine after the other", or "on `altair-2` and
//! `altair-3`". Each procedure of `docs/recovery.md` needs its own failure, so `just check recovery` runs that page.

use std::fmt::Write as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use cluster_test::chaos::namespace_sandbox;
use cluster_test::harness::{altair, altair_cli};

use super::page::{CodeBlock, ManualPage, workspace_root};

const MACHINES_SCRIPT: &str = include_str!("machines.sh");
/// Blocks that start with one of these commands are skipped. They build binaries or images, or talk to
/// Kubernetes, which is tested separately.
const SKIPPED_COMMANDS: [&str; 6] = ["cargo", "docker", "bash", "just", "helm", "kubectl"];
/// Shell overrides for the webhooks page: `wc` waits for 1000 deliveries and fails on duplicates, and
/// `sleep 20` is skipped.
const WEBHOOK_COUNT_OVERRIDES: &str = r#"
wc() {
  until [ "$(grep -c "'[0-9]*'\$" received)" -ge 1000 ]; do sleep 0.1; done
  echo "came twice: $(sort received | uniq -d)"
  [ -z "$(sort received | uniq -d)" ]
}
sleep() {
  # `wc` waits for the thousand instead, but its input must exist even if the receiver has not started yet.
  if [ "$1" = 20 ]; then touch received; else command sleep "$@"; fi
}"#;
/// Checks that run after the last block of the mirroring page. The group has read the first four records once.
const MIRRORING_CHECKS: &str = r#"
check_clusters() {
  [ "$(eu consume orders | xargs)" = 'tea coffee cake juice bread' ] &&
    [ "$(us consume orders | xargs)" = 'tea coffee cake juice bread' ] &&
    [ "$(us consume "$diverged" | xargs)" = 'tea coffee cake juice soup' ] &&
    [ "$(us produce orders late 2>&1 | grep -c ALT-3015)" != 0 ] &&
    [ "$(cat billing | xargs)" = 'tea coffee cake juice' ]
}
trap '[ $? = 0 ] && check_clusters || false; on_exit' EXIT
altair-cli() {
  case $* in
    *'--group billing'*) command altair-cli "$@" | tee -a billing ;;
    *) command altair-cli "$@" ;;
  esac
}
# The page's `--follow` commands end by themselves.
run_in_background() { "$@"; }"#;
/// Timeout for a script in seconds, far longer than any page needs.
const SCRIPT_TIMEOUT_SECS: &str = "900";

/// Runs the shell commands in `prelude`, followed by the blocks of one page.
fn run_page(page: &ManualPage, prelude: &str) -> Result<()> {
    run_pages(std::slice::from_ref(page), prelude)
}

/// Runs the blocks of consecutive pages in a single shell.
fn run_pages(pages: &[ManualPage], prelude: &str) -> Result<()> {
    if !namespace_sandbox::is_supported() {
        test_support::skip("this test needs its own network namespace (requires unshare, ip and root)");
        return Ok(());
    }
    let dir = tempfile::Builder::new().prefix("altair-test-").tempdir()?;
    for (name, target) in [
        ("altair", altair()),
        ("altair-cli", altair_cli()),
        ("deploy", workspace_root().join("deploy")),
        ("examples", workspace_root().join("examples")),
    ] {
        symlink(target.canonicalize()?, dir.path().join(name))?;
    }
    let script = build_script(pages, prelude, dir.path())?;
    std::fs::write(dir.path().join("script"), &script)?;
    let path = std::env::var("PATH").unwrap_or_default();
    let output = Command::new("timeout")
        .args([SCRIPT_TIMEOUT_SECS, "unshare"])
        .args(namespace_sandbox::unshare_args())
        .args(["bash", "-euo", "pipefail", "script"])
        .current_dir(dir.path())
        .env("PATH", format!("{}:{path}", dir.path().display()))
        .env_remove("ALTAIR_ADDR")
        // `altair dev` writes its discovery file here. Use a private directory, because other instances may
        // be running.
        .env("XDG_STATE_HOME", dir.path().join("state"))
        .stdin(Stdio::null())
        .output()
        .context("failed to run the script")?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let paths: Vec<&str> = pages.iter().map(|page| page.path).collect();
    assert!(output.status.success(), "{paths:?}, {}:\n{stdout}\n{stderr}", output.status);
    Ok(())
}

fn build_script(pages: &[ManualPage], prelude: &str, dir: &Path) -> Result<String> {
    let blocks: Vec<(&str, CodeBlock<'_>)> = pages
        .iter()
        .flat_map(|page| page.blocks().into_iter().map(move |block| (page.path, block)))
        .collect();
    let config = blocks.iter().map(|(_, block)| block).find(|block| block.language == "yaml");
    let mut machine_count = 3;
    let mut script = format!("{MACHINES_SCRIPT}\n{prelude}\n");
    for (path, block) in blocks.iter().filter(|(_, block)| block.language == "sh") {
        let program = block.lines.first().and_then(|line| line.split(' ').next()).unwrap_or_default();
        if SKIPPED_COMMANDS.contains(&program) {
            continue;
        }
        for machine in target_machines(block, &mut machine_count) {
            let machine_dir = dir.join(format!("altair-{machine}"));
            if machine > 0 && !machine_dir.exists() {
                set_up_machine(
                    &machine_dir,
                    machine,
                    config.context("no YAML configuration block found in these pages")?,
                )?;
            }
            write!(script, "\nid={machine} root='{}'\n", machine_dir.display())?;
            writeln!(
                script,
                "echo '== {path}:{} {}'",
                block.line_number,
                block.intro.replace('\'', r"'\''")
            )?;
            for line in &block.lines {
                let is_long_running = line.contains(" --follow") || line.starts_with("altair dev --brokers");
                let line = line.replace(" /etc/", " \"$root\"/etc/").replace(" /var/", " \"$root\"/var/");
                writeln!(
                    script,
                    "{}{}",
                    if is_long_running { "run_in_background " } else { "" },
                    replace_host_names(&line)
                )?;
            }
        }
    }
    Ok(script)
}

/// Returns the numbers of the machines on which a block runs. 0 is the operator's workstation.
fn target_machines(block: &CodeBlock<'_>, machine_count: &mut u32) -> Vec<u32> {
    let intro = block.intro.to_lowercase();
    if ["on each machine", "on one machine after the other"].iter().any(|phrase| intro.contains(phrase)) {
        return (1..=*machine_count).collect();
    }
    if !intro.contains("on `altair-") {
        return vec![0];
    }
    let named: Vec<u32> = (1..=9).filter(|machine| intro.contains(&format!("`altair-{machine}`"))).collect();
    *machine_count = named.iter().copied().fold(*machine_count, u32::max);
    if block.lines.iter().any(|line| line.contains("disable --now")) {
        // The last machine leaves the cluster.
        *machine_count = machine_count.saturating_sub(1);
    }
    named
}

/// Creates a machine's directories and writes the page's configuration, adapted to that machine.
fn set_up_machine(machine_dir: &Path, machine: u32, config: &CodeBlock<'_>) -> Result<()> {
    for name in ["etc/altair", "etc/systemd/system", "var/lib/altair", "var/backups"] {
        std::fs::create_dir_all(machine_dir.join(name))?;
    }
    let text = config
        .lines
        .join("\n")
        .replace("id: 1 ", &format!("id: {machine} "))
        .replace("advertise: altair-1:", &format!("advertise: altair-{machine}:"))
        .replace("0.0.0.0:", &format!("altair-{machine}:"))
        .replace(" /var/", &format!(" {}/var/", machine_dir.display()));
    Ok(std::fs::write(machine_dir.join("etc/altair/altair.yaml"), replace_host_names(&text))?)
}

/// Replaces each host name with a distinct loopback address, so that all machines can use the same ports.
fn replace_host_names(text: &str) -> String {
    (1..=9).fold(text.to_owned(), |text, machine| {
        text.replace(&format!("altair-{machine}:"), &format!("127.0.1.{machine}:"))
    })
}

#[test]
fn quickstart_commands_succeed() -> Result<()> {
    let has_kcat = Command::new("kcat").arg("-V").output().is_ok();
    if !has_kcat {
        test_support::skip("the quickstart's Kafka step needs kcat");
    }
    run_page(&ManualPage::read("docs/quickstart.md"), if has_kcat { "" } else { "kcat() { :; }" })
}

#[test]
fn install_operations_and_backup_commands_succeed() -> Result<()> {
    let pages = [
        "docs/install.md",
        "docs/operations.md",
        "docs/upgrading.md",
        "docs/backup-and-recovery.md",
        "docs/troubleshooting.md",
    ];
    run_pages(&pages.map(ManualPage::read), "")
}

/// Checks that a new user who follows the pages sees every record exactly once. Where the page counts records
/// after a fixed wait, the overridden `wc` waits for all 1000 and fails if any was delivered twice.
#[test]
fn webhook_and_queue_commands_deliver_every_record_once() -> Result<()> {
    let pages = ["docs/webhooks.md", "docs/queues.md", "docs/filters-and-routing.md"];
    run_pages(&pages.map(ManualPage::read), WEBHOOK_COUNT_OVERRIDES)
}

/// Checks the state in which the guide leaves both clusters.
#[test]
fn mirroring_guide_loses_only_the_record_that_was_never_copied() -> Result<()> {
    run_page(&ManualPage::read("docs/mirroring.md"), MIRRORING_CHECKS)
}

#[test]
fn cron_commands_succeed() -> Result<()> {
    run_page(&ManualPage::read("docs/cron.md"), "run_in_background altair dev --brokers 3")
}

#[test]
fn encryption_commands_succeed() -> Result<()> {
    run_page(&ManualPage::read("docs/encryption.md"), "")
}

#[test]
fn tiered_storage_commands_succeed_and_failures_are_reported() -> Result<()> {
    run_page(&ManualPage::read("docs/tiered-storage.md"), include_str!("tiered_storage.sh"))
}

/// Checks that the page's ten commands set up a secured cluster from scratch.
#[test]
fn security_commands_succeed() -> Result<()> {
    run_page(&ManualPage::read("docs/security.md"), "")
}

#[test]
fn topic_producer_and_transaction_commands_succeed() -> Result<()> {
    let pages = ["docs/topics.md", "docs/producing.md", "docs/transactions.md", "docs/key-lookup.md"];
    run_pages(&pages.map(ManualPage::read), "run_in_background altair dev --brokers 3")
}

#[test]
fn cli_and_consumer_group_commands_succeed() -> Result<()> {
    for page in ["docs/cli.md", "docs/consumer-groups.md", "docs/schemas.md"] {
        run_page(&ManualPage::read(page), "run_in_background altair dev --brokers 3")?;
    }
    Ok(())
}
