//! Discovers the brokers of a running `altair dev` cluster, for commands that were given no address.

use std::ffi::OsString;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// The default gRPC address of a broker.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7400";

/// Returns the path of the discovery file that this user's `altair dev` writes. Its first line is the path of
/// the control socket, and its second line has the comma-separated broker addresses. Returns `None` if there
/// is no home directory.
pub fn discovery_file() -> Option<PathBuf> {
    discovery_file_from_env(|name| std::env::var_os(name))
}

fn discovery_file_from_env(env_var: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let absolute_path = |name| env_var(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state =
        absolute_path("XDG_STATE_HOME").or_else(|| Some(absolute_path("HOME")?.join(".local/state")))?;
    Some(state.join("altair/dev"))
}

/// Returns the addresses for a command that was given none: `local_broker` if set, otherwise the default
/// address. If that broker belongs to an `altair dev` cluster, returns all brokers of that cluster, because
/// users kill them to try out failover.
pub(crate) fn default_addresses(local_broker: Option<String>) -> Vec<String> {
    let first = local_broker.unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
    let dev_brokers = discovery_file().and_then(|file| running_brokers(&file)).unwrap_or_default();
    if dev_brokers.contains(&first) { dev_brokers } else { vec![first] }
}

/// Returns the broker addresses in a discovery file, if the `altair dev` process that wrote it is still
/// running.
fn running_brokers(file: &Path) -> Option<Vec<String>> {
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
    fn cluster_is_discovered_only_while_its_socket_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let (file, socket) = (dir.path().join("dev"), dir.path().join("console.sock"));
        assert_eq!(running_brokers(&file), None);
        std::fs::write(&file, format!("{}\na:1,b:2\n", socket.display())).unwrap();
        assert_eq!(running_brokers(&file), None);
        let listener = UnixListener::bind(&socket).unwrap();
        assert_eq!(running_brokers(&file), Some(vec!["a:1".to_owned(), "b:2".to_owned()]));
        drop(listener);
        assert_eq!(running_brokers(&file), None);
    }

    #[test]
    fn discovery_file_is_in_the_user_state_directory() {
        let path_for = |vars: &[(&str, &str)]| {
            let vars: Vec<(String, OsString)> =
                vars.iter().map(|(name, value)| ((*name).to_owned(), OsString::from(value))).collect();
            discovery_file_from_env(|name| {
                vars.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone())
            })
        };
        assert_eq!(path_for(&[("HOME", "/home/a")]), Some("/home/a/.local/state/altair/dev".into()));
        assert_eq!(path_for(&[("HOME", "/a"), ("XDG_STATE_HOME", "/s")]), Some("/s/altair/dev".into()));
        assert_eq!(path_for(&[("HOME", "")]), None);
        assert_eq!(path_for(&[]), None);
    }
}
