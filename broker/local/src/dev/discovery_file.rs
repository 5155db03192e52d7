//! The discovery file, which tells the user's other processes where `altair dev` is running and the addresses
//! of its brokers. `altair-cli` uses those addresses when none is given, and a one-shot command run in
//! another directory can suggest the right one.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use super::control_socket;

/// Owns the discovery file of a running `altair dev` and removes it on drop.
#[derive(Debug)]
pub(super) struct DiscoveryFile(Option<PathBuf>);

impl DiscoveryFile {
    /// Writes the discovery file to `file`, unless it belongs to another `altair dev` that is still running.
    /// Errors are ignored because the file is optional.
    pub(super) fn create(file: Option<&Path>, dir: &Path, brokers: &str) -> Self {
        let Some(file) = file.filter(|file| running_cluster_dir(file).is_none()) else { return Self(None) };
        let text = format!("{}\n{brokers}\n", control_socket::path(dir).display());
        let parent = file.parent().unwrap_or(file);
        let written = std::fs::create_dir_all(parent).and_then(|()| std::fs::write(file, text));
        Self(written.is_ok().then(|| file.to_owned()))
    }
}

impl Drop for DiscoveryFile {
    fn drop(&mut self) {
        if let Some(file) = &self.0 {
            let _ = std::fs::remove_file(file);
        }
    }
}

/// Returns the directory of the `altair dev` named in the discovery file, if that process is still running.
pub(super) fn running_cluster_dir(file: &Path) -> Option<PathBuf> {
    let text = std::fs::read_to_string(file).ok()?;
    let socket = Path::new(text.lines().next()?);
    UnixStream::connect(socket).ok()?;
    socket.parent().map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn first_running_cluster_owns_the_discovery_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state/dev");
        let [first, second] = ["one", "other"].map(|name| dir.path().join(name));
        std::fs::create_dir(&first).unwrap();
        let _listener = UnixListener::bind(control_socket::path(&first)).unwrap();
        let discovery = DiscoveryFile::create(Some(&file), &first, "a:1,b:2");
        assert_eq!(running_cluster_dir(&file), Some(first.clone()));
        drop(DiscoveryFile::create(Some(&file), &second, "c:3"));
        assert_eq!(running_cluster_dir(&file), Some(first.clone()));
        assert!(std::fs::read_to_string(&file).unwrap().ends_with("\na:1,b:2\n"));
        // Closing the listener is not enough, because a process that another test is spawning can briefly share it.
        std::fs::remove_file(control_socket::path(&first)).unwrap();
        std::fs::write(control_socket::path(&first), "").unwrap();
        assert_eq!(running_cluster_dir(&file), None);
        drop(discovery);
        assert!(!file.exists());
        drop(DiscoveryFile::create(None, &first, "a:1"));
    }
}
