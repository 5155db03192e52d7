//! Saves the artifacts of a round (history, logs, plan and report) for later analysis.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cluster_test::chaos::report::RoundReport;
use cluster_test::chaos::round::RoundSpec;

use super::args::Args;

/// Copies the history, logs, plan and report of a round to a directory of their own if the round failed or
/// `--keep` was given. Returns that directory.
pub(crate) fn save_artifacts(args: &Args, spec: &RoundSpec, round: &RoundReport) -> Result<Option<PathBuf>> {
    if args.keep.is_none() && round.is_clean() {
        return Ok(None);
    }
    let root = args.keep.clone().unwrap_or_else(default_artifact_dir);
    let name = format!("{}-{}-round-{}", args.fabric.name(), args.seed.unwrap_or_default(), round.number);
    let target_dir = root.join(name);
    copy_artifacts(spec, round, &target_dir)
        .with_context(|| format!("failed to save artifacts in {}", target_dir.display()))?;
    Ok(Some(target_dir))
}

/// Returns the default directory for artifacts: `chaos` in Cargo's target directory.
fn default_artifact_dir() -> PathBuf {
    let current_exe = std::env::current_exe().unwrap_or_default();
    current_exe.ancestors().nth(2).map_or_else(std::env::temp_dir, Path::to_owned).join("chaos")
}

fn copy_artifacts(spec: &RoundSpec, round: &RoundReport, target_dir: &Path) -> Result<()> {
    std::fs::create_dir_all(target_dir)?;
    std::fs::write(target_dir.join("report.json"), serde_json::to_string_pretty(round)?)?;
    std::fs::write(target_dir.join("plan.txt"), format!("{:#?}\n", spec.plan))?;
    let logs = std::fs::read_dir(spec.log_dir()).into_iter().flatten().flatten().map(|entry| entry.path());
    for file in logs.chain([spec.history_path()]).filter(|file| file.is_file()) {
        let name = file.file_name().unwrap_or_default();
        std::fs::copy(&file, target_dir.join(name))?;
    }
    Ok(())
}
