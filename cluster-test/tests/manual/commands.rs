//! Runs the `sh` blocks of the manual's pages as written, in order, in a single shell inside an isolated
//! network namespace.
//!
//! Host names are replaced with loopback addresses, and each machine's `/etc` and `/var` with directories
//! inside the test's temporary directory; see [`machines.sh`](machines.sh). The sentence before a block
//! determines where it runs: "on each machine", "on one machine after the other", or "on `altair-2` and
//! `altair-3`".

use std::fmt::Write as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result};
use cluster_test::chaos::sandbox;
use cluster_test::harness::{altair, altair_cli};

use super::page::{Block, Page, root};

const MACHINES: &str = include_str!("machines.sh");
/// Blocks that start with one of these commands are skipped. They build binaries or images, or talk to
/// Kubernetes, which is tested separately.
const BUILDERS: [&str; 6] = ["cargo", "docker", "bash", "just", "helm", "kubectl"];
/// Shell overrides for the webhooks page: `wc` waits for 1000 deliveries and fails on duplicates, and
/// `sleep 20` is skipped.
const COUNTS: &str = r#"
wc() {
  until [ "$(grep -c "'[0-9]*'\$" received)" -ge 1000 ]; do sleep 0.1; done
  echo "came twice: $(sort received | uniq -d)"
  [ -z "$(sort received | uniq -d)" ]
}
sleep() {
  # It waits for the thousand instead.
  [ "$1" = 20 ] || command sleep "$@"
}"#;
/// Timeout for a script in seconds, far longer than any page needs.
const PATIENCE: &str = "900";

/// Ensures that only one script runs at a time, because two CPU cores can only sustain one cluster.
static TURN: Mutex<()> = Mutex::new(());

/// Runs the shell commands in `prelude`, followed by the blocks of one page.
fn run(page: &Page, first: &str) -> Result<()> {
    run_all(std::slice::from_ref(page), first)
}

/// Runs the blocks of consecutive pages in a single shell.
#[expect(clippy::print_stderr, reason = "a skipped test must report that it was skipped")]
fn run_all(pages: &[Page], first: &str) -> Result<()> {
    if !sandbox::possible() {
        eprintln!("skipped: this test needs its own network namespace (requires unshare, ip and root)");
        return Ok(());
    }
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::Builder::new().prefix("altair-test-").tempdir()?;
    for (name, target) in [
        ("altair", altair()),
        ("altair-cli", altair_cli()),
        ("deploy", root().join("deploy")),
        ("examples", root().join("examples")),
    ] {
        symlink(target.canonicalize()?, dir.path().join(name))?;
    }
    let script = script(pages, first, dir.path())?;
    std::fs::write(dir.path().join("script"), &script)?;
    let path = std::env::var("PATH").unwrap_or_default();
    let output = Command::new("timeout")
        .args([PATIENCE, "unshare"])
        .args(sandbox::unshare_args())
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
    let [said, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let paths: Vec<&str> = pages.iter().map(|page| page.path).collect();
    assert!(output.status.success(), "{paths:?}, {}:\n{said}\n{errors}", output.status);
    Ok(())
}

fn script(pages: &[Page], first: &str, dir: &Path) -> Result<String> {
    let blocks: Vec<(&str, Block<'_>)> = pages
        .iter()
        .flat_map(|page| page.blocks().into_iter().map(move |block| (page.path, block)))
        .collect();
    let config = blocks.iter().map(|(_, block)| block).find(|block| block.language == "yaml");
    let mut machines = 3;
    let mut script = format!("{MACHINES}\n{first}\n");
    for (path, block) in blocks.iter().filter(|(_, block)| block.language == "sh") {
        let program = block.lines.first().and_then(|line| line.split(' ').next()).unwrap_or_default();
        if BUILDERS.contains(&program) {
            continue;
        }
        for machine in places(block, &mut machines) {
            let folder = dir.join(format!("altair-{machine}"));
            if machine > 0 && !folder.exists() {
                furnish(
                    &folder,
                    machine,
                    config.context("no YAML configuration block found in these pages")?,
                )?;
            }
            write!(script, "\nroot='{}'\n", folder.display())?;
            writeln!(script, "echo '== {path}:{} {}'", block.number, block.before)?;
            for line in &block.lines {
                let lasts = line.contains(" --follow") || line.starts_with("altair dev --brokers");
                let line = line.replace(" /etc/", " \"$root\"/etc/").replace(" /var/", " \"$root\"/var/");
                writeln!(script, "{}{}", if lasts { "beside " } else { "" }, addresses(&line))?;
            }
        }
    }
    Ok(script)
}

/// Returns the numbers of the machines on which a block runs. 0 is the operator's workstation.
fn places(block: &Block<'_>, machines: &mut u32) -> Vec<u32> {
    let before = block.before.to_lowercase();
    if ["on each machine", "on one machine after the other"].iter().any(|words| before.contains(words)) {
        return (1..=*machines).collect();
    }
    if !before.contains("on `altair-") {
        return vec![0];
    }
    let named: Vec<u32> = (1..=9).filter(|machine| before.contains(&format!("`altair-{machine}`"))).collect();
    *machines = named.iter().copied().fold(*machines, u32::max);
    if block.lines.iter().any(|line| line.contains("disable --now")) {
        // The last machine leaves the cluster.
        *machines = machines.saturating_sub(1);
    }
    named
}

/// Creates a machine's directories and writes the page's configuration, adapted to that machine.
fn furnish(folder: &Path, machine: u32, config: &Block<'_>) -> Result<()> {
    for name in ["etc/altair", "etc/systemd/system", "var/lib/altair", "var/backups"] {
        std::fs::create_dir_all(folder.join(name))?;
    }
    let text = config
        .lines
        .join("\n")
        .replace("id: 1 ", &format!("id: {machine} "))
        .replace("advertise: altair-1:", &format!("advertise: altair-{machine}:"))
        .replace("0.0.0.0:", &format!("altair-{machine}:"))
        .replace(" /var/", &format!(" {}/var/", folder.display()));
    Ok(std::fs::write(folder.join("etc/altair/altair.yaml"), addresses(&text))?)
}

/// Replaces each host name with a distinct loopback address, so that all machines can use the same ports.
fn addresses(text: &str) -> String {
    (1..=9).fold(text.to_owned(), |text, machine| {
        text.replace(&format!("altair-{machine}:"), &format!("127.0.1.{machine}:"))
    })
}

#[test]
fn the_quickstart_works_as_typed() -> Result<()> {
    run(&Page::read("docs/quickstart.md"), "")
}

#[test]
fn a_cluster_is_installed_run_and_mended_as_the_manual_says() -> Result<()> {
    let pages =
        ["docs/install.md", "docs/operations.md", "docs/backup-and-recovery.md", "docs/troubleshooting.md"];
    run_all(&pages.map(Page::read), "")
}

/// Checks that a new user who follows the pages sees every record exactly once. Where the page counts records
/// after a fixed wait, the overridden `wc` waits for all 1000 and fails if any was delivered twice.
#[test]
fn every_record_reaches_its_endpoint_once_as_the_manual_says() -> Result<()> {
    let pages = ["docs/webhooks.md", "docs/queues.md", "docs/filters-and-routing.md"];
    run_all(&pages.map(Page::read), COUNTS)
}

/// Checks that the page's ten commands set up a secured cluster from scratch.
#[test]
fn a_cluster_is_secured_as_the_manual_says() -> Result<()> {
    run(&Page::read("docs/security.md"), "")
}

#[test]
fn topics_are_made_and_changed_as_the_manual_says() -> Result<()> {
    let pages = ["docs/topics.md", "docs/producing.md", "docs/transactions.md"];
    run_all(&pages.map(Page::read), "beside altair dev --brokers 3")
}

#[test]
fn consumer_groups_and_the_command_line_work_as_the_manual_says() -> Result<()> {
    for page in ["docs/cli.md", "docs/consumer-groups.md"] {
        run(&Page::read(page), "beside altair dev --brokers 3")?;
    }
    Ok(())
}
