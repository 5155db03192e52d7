//! Discovers the brokers of a running `altair dev` cluster, for commands that were given no address.

use std::ffi::OsString;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// The default gRPC address of a broker.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7400";

/// Returns the path of the discovery file that this user's `altair dev` writes. Its first line is the path of
/// the control socket, and its second line has the comma-separated broker addresses. Returns `None` if there
/// is no home directory.
pub fn file() -> Option<PathBuf> {
    place(|name| std::env::var_os(name))
}

fn place(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let set = |name| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = set("XDG_STATE_HOME").or_else(|| Some(set("HOME")?.join(".local/state")))?;
    Some(state.join("altair/dev"))
}

/// Returns the addresses for a command that was given none: `local_broker` if set, otherwise the default
/// address. If that broker belongs to an `altair dev` cluster, returns all brokers of that cluster, because
/// users kill them to try out failover.
pub(crate) fn addresses(own: Option<String>) -> Vec<String> {
    let first = own.unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
    let fellows = file().and_then(|file| running(&file)).unwrap_or_default();
    if fellows.contains(&first) { fellows } else { vec![first] }
}

/// Returns the broker addresses in a discovery file, if the `altair dev` process that wrote it is still
/// running.
fn running(file: &Path) -> Option<Vec<String>> {
    let text = std::fs::read_to_string(file).ok()?;
    let (socket, addresses) = text.trim_end().split_once('\n')?;
    UnixStream::connect(socket).ok()?;
    Some(addresses.split(',').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_cluster_is_known_for_as_long_as_its_console_runs() {
        let dir = tempfile::tempdir().unwrap();
        let (file, socket) = (dir.path().join("dev"), dir.path().join("console.sock"));
        assert_eq!(running(&file), None);
        std::fs::write(&file, format!("{}\na:1,b:2\n", socket.display())).unwrap();
        assert_eq!(running(&file), None);
        let console = UnixListener::bind(&socket).unwrap();
        assert_eq!(running(&file), Some(vec!["a:1".to_owned(), "b:2".to_owned()]));
        drop(console);
        assert_eq!(running(&file), None);
    }

    #[test]
    fn the_file_is_the_users_own() {
        let of = |set: &[(&str, &str)]| {
            let set: Vec<(String, OsString)> =
                set.iter().map(|(name, value)| ((*name).to_owned(), OsString::from(value))).collect();
            place(|name| set.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone()))
        };
        assert_eq!(of(&[("HOME", "/home/a")]), Some("/home/a/.local/state/altair/dev".into()));
        assert_eq!(of(&[("HOME", "/a"), ("XDG_STATE_HOME", "/s")]), Some("/s/altair/dev".into()));
        assert_eq!(of(&[("HOME", "")]), None);
        assert_eq!(of(&[]), None);
    }
}
