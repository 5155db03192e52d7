//! Names the commit from which a binary is built.
//!
//! With a build script, each commit would make Cargo rebuild the script's whole package and all that depends on it. A macro
//! makes only the target that uses it depend on Git's files.

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

/// `git archive` replaces this text; see `.gitattributes`.
const ARCHIVED_COMMIT: &str = "$Format:%H$";
const SHORT_HASH_LEN: usize = 8;

/// Expands to a constant `&str`: the variable `SOURCE_COMMIT` if it is set, otherwise the abbreviated commit of the
/// checkout or the archive, otherwise `"unknown"`.
#[proc_macro]
pub fn source_commit(_: TokenStream) -> TokenStream {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let hash = git(&root, &["rev-parse", "HEAD"]).unwrap_or_else(|| ARCHIVED_COMMIT.to_owned());
    let commit = hash.get(..SHORT_HASH_LEN).filter(|short| !short.starts_with('$')).unwrap_or("unknown");
    // A branch has no file of its own while it is packed, but its next commit extends the log.
    let names =
        ["HEAD".to_owned(), "logs/HEAD".to_owned()].into_iter().chain(git(&root, &["symbolic-ref", "HEAD"]));
    let files = names.filter_map(|name| Some(root.join(git(&root, &["rev-parse", "--git-path", &name])?)));
    let dependencies: Vec<_> = files
        .filter(|file| file.is_file())
        .map(|file| format!("const _: &[u8] = include_bytes!({file:?});"))
        .collect();
    let value = format!(
        r#"match option_env!("SOURCE_COMMIT") {{ Some(name) if !name.is_empty() => name, _ => {commit:?} }}"#
    );
    format!("{{ {} {value} }}", dependencies.concat()).parse().unwrap_or_default()
}

/// Returns `None` without a checkout, even if the sources are inside another repository.
fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(root).arg("--git-dir=.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
