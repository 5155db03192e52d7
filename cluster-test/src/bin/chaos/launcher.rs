//! The launcher process, which the user starts. It checks the machine, does the setup that must happen
//! outside the sandbox, and waits for a child process that runs the rounds. Each of the two processes cleans
//! up if the other is killed.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_test::chaos::fabric::NetworkBackendKind;
use cluster_test::chaos::{namespace_sandbox, plan, workdir};
use cluster_test::harness::{self, print_err};

use super::args::Args;

pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    for path in workdir::remove_stale(&std::env::temp_dir())? {
        print_err(&format!("removed {}, left behind by a killed run", path.display()));
    }
    if args.clean {
        return Ok(ExitCode::SUCCESS);
    }
    let sandboxed = match args.fabric {
        NetworkBackendKind::Netns => namespace_sandbox::check_netns_support().map(|()| true)?,
        // Namespaces are optional for this fabric, but they guarantee cleanup and allow disk images to be
        // mounted.
        NetworkBackendKind::Proxy | NetworkBackendKind::Direct => namespace_sandbox::is_supported(),
    };
    let binary = resolve_server_binary(args.binary.as_deref())?;
    let seed = match args.seed {
        Some(seed) => seed,
        None => engine::runtime::Random::from_os()?.range(1..1 << 32),
    };
    let work_dir = workdir::WorkDir::create(&std::env::temp_dir())?;
    // If a flag is given twice, the last occurrence wins.
    let extra_args = [
        ("--seed", seed.to_string().into()),
        ("--binary", binary.into()),
        ("--inside", work_dir.path().into()),
    ];
    let extra_args = extra_args.into_iter().flat_map(|(name, value)| [name.into(), value]);
    let status = namespace_sandbox::run_child(
        std::env::args_os().skip(1).chain(extra_args),
        work_dir.path(),
        sandboxed,
        plan::may_freeze_disks(&args.faults),
    )?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    if code.is_none() {
        print_err(&format!("chaos: the process that runs the rounds was killed ({status})"));
    }
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns the path of the server binary. When run through Cargo, builds the binary first, because it must
/// come from the same source tree.
fn resolve_server_binary(explicit_path: Option<&Path>) -> Result<PathBuf> {
    if let Some(path) = explicit_path {
        ensure!(path.is_file(), "{} is not a file; pass the path of the server binary", path.display());
        return std::path::absolute(path).context("failed to resolve the path of the binary");
    }
    if std::env::var_os("ALTAIR_BIN").is_none()
        && let Some(cargo) = std::env::var_os("CARGO")
    {
        let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
        let build_status = Command::new(cargo)
            // Select this package too, so that the dependencies that were already built for `chaos` are
            // reused.
            .args(["build", "--quiet", "--locked", "-p", "altair", "-p", "cluster-test", "--bin", "altair"])
            .args(["--profile", profile])
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .stdin(Stdio::null())
            .status();
        ensure!(build_status.context("failed to run cargo build")?.success(), "failed to build altair");
    }
    let path = harness::altair();
    ensure!(path.is_file(), "{} is not a file; build altair, or pass its path with --binary", path.display());
    std::path::absolute(&path).context("failed to resolve the path of the binary")
}
