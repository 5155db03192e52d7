//! Loads root keys from a file, a setting or the output of a command.

use std::fmt;
use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use zeroize::Zeroizing;

use crate::error::EncryptionError;
use crate::root_key::{RootKeys, redact_keys};

/// Maximum time that a key command, or a read of a key file, may take.
pub const KEY_SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to wait for the error output of a command that has failed. A background process that the
/// command started may keep the pipe open.
const ERROR_OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a source, which is enough for more than a thousand keys.
const MAX_SOURCE_BYTES: usize = 64 << 10;
/// Maximum number of characters of a command's error output that a message quotes.
const MAX_QUOTED_CHARS: usize = 300;

type SecretBytes = Zeroizing<Vec<u8>>;

/// A source of root keys. `Display` describes the source without any secret.
#[derive(Clone)]
pub enum KeySource {
    /// A file.
    File(PathBuf),
    /// The keys themselves.
    Text {
        /// The name of the setting or environment variable.
        origin: &'static str,
        /// The keys.
        text: String,
    },
    /// The standard output of a program with its arguments. No shell is involved.
    Command(Vec<String>),
}

impl KeySource {
    /// Reads the keys. Blocks for at most [`KEY_SOURCE_TIMEOUT`].
    ///
    /// # Errors
    /// [`EncryptionError::Key`].
    pub fn load(&self) -> Result<RootKeys, EncryptionError> {
        self.load_within(KEY_SOURCE_TIMEOUT)
    }

    fn load_within(&self, timeout: Duration) -> Result<RootKeys, EncryptionError> {
        let keys = match self {
            Self::File(path) => read_file(path.clone(), timeout).and_then(|bytes| RootKeys::parse(&bytes)),
            Self::Text { text, .. } => RootKeys::parse(text.as_bytes()),
            Self::Command(command) => run_command(command, timeout).and_then(|bytes| RootKeys::parse(&bytes)),
        };
        keys.map_err(|reason| EncryptionError::Key(format!("cannot load the keys from {self}: {reason}")))
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact_keys(&match self {
            Self::File(path) => format!("the file {path:?}"),
            Self::Text { origin, .. } => (*origin).to_owned(),
            // The arguments may contain credentials, and may by mistake be in the same item as the program.
            Self::Command(command) => {
                let program = command.first().and_then(|item| item.split_whitespace().next());
                format!("the command {:?}", program.unwrap_or_default())
            }
        }))
    }
}

/// Reads on another thread, because the path may be a pipe without a writer or on a mount that hangs.
fn read_file(path: PathBuf, timeout: Duration) -> Result<SecretBytes, String> {
    let content = spawn(move || read_and_sync(&path))?;
    match content.recv_timeout(timeout) {
        Ok(content) => content.map_err(|error| error.to_string()),
        Err(_) => Err(format!("it could not be read within {timeout:?}")),
    }
}

/// Reads a key file and makes it durable. Otherwise a power cut could lose a key that was just added, but
/// keep the keyring or the backup that it encrypts.
#[expect(clippy::disallowed_types, reason = "a key file belongs to the operator and may be a pipe")]
fn read_and_sync(path: &Path) -> io::Result<SecretBytes> {
    let file = std::fs::File::open(path)?;
    let content = read_limited(&file)?;
    // Errors are ignored, because pipes and read-only filesystems cannot be synced.
    let _ = file.sync_all();
    if let Some(directory) = path.canonicalize().ok().as_deref().and_then(Path::parent) {
        let _ = std::fs::File::open(directory).and_then(|directory| directory.sync_all());
    }
    Ok(content)
}

fn run_command(command: &[String], timeout: Duration) -> Result<SecretBytes, String> {
    let (program, arguments) = command.split_first().ok_or("the command is empty")?;
    let hint = if program.contains(' ') {
        "; the program and each argument must be separate list items"
    } else {
        ""
    };
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|error| format!("it cannot be started: {error}{hint}"))?;
    let group = Pid::from_child(&child);
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).ok_or("its output is unavailable")?;
    let error_output = spawn(move || read_limited(stderr))?;
    let outcome = spawn(move || {
        let output = read_limited(stdout);
        let status = child.wait()?;
        Ok((output?, status))
    })?;
    let Ok(outcome) = outcome.recv_timeout(timeout) else {
        // An error means that the processes have just exited. The thread above reaps the child.
        let _ = kill_process_group(group, Signal::KILL);
        return Err(format!("it did not finish within {timeout:?} and was killed"));
    };
    let (output, status) = outcome.map_err(|error| error.to_string())?;
    if status.success() {
        return Ok(output);
    }
    let error_output = error_output.recv_timeout(ERROR_OUTPUT_TIMEOUT).ok().and_then(Result::ok);
    let error_output = redact_keys(String::from_utf8_lossy(&error_output.unwrap_or_default()).trim());
    let quoted: String = error_output.chars().take(MAX_QUOTED_CHARS).collect();
    Err(format!("it failed ({status}) with the error output {quoted:?}"))
}

fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<Receiver<io::Result<T>>, String> {
    let (sender, receiver) = sync_channel(1);
    // Sending fails only if the caller has timed out.
    let thread =
        std::thread::Builder::new().name("key-source".to_owned()).spawn(move || sender.send(work()).is_ok());
    thread.map(|_| receiver).map_err(|error| format!("cannot start a thread: {error}"))
}

fn read_limited(reader: impl Read) -> io::Result<SecretBytes> {
    // The buffer never grows, so no copy of a key remains in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_SOURCE_BYTES + 1));
    reader.take(MAX_SOURCE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_SOURCE_BYTES {
        return Err(io::Error::other(format!("the content is larger than {MAX_SOURCE_BYTES} bytes")));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::root_key::tests::KEY;

    fn shell(script: &str) -> KeySource {
        KeySource::Command(["sh", "-c", script].map(str::to_owned).into())
    }

    #[test]
    fn all_sources_give_the_same_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("\u{feff}{KEY}\r\n")).unwrap();
        let text = KeySource::Text { origin: "a setting", text: KEY.to_owned() };
        for source in [KeySource::File(file.path().into()), text, shell(&format!("echo {KEY}; echo x >&2"))] {
            assert_eq!(source.load().unwrap().to_string(), "79d782c8");
        }
    }

    #[test]
    fn failures_name_the_cause_and_never_the_key() {
        let dir = tempfile::tempdir().unwrap();
        let large = dir.path().join("large");
        std::fs::write(&large, KEY.repeat(2000)).unwrap();
        for (source, cause) in [
            (KeySource::File(dir.path().join("missing")), "missing\": No such file"),
            (KeySource::File(dir.path().into()), "Is a directory"),
            (KeySource::File(KEY.into()), "the file \"(key)\""),
            (KeySource::File(large), "larger than 65536 bytes"),
            (
                KeySource::Text { origin: "a setting", text: format!("{KEY}x") },
                "a setting: line 1 is not a key",
            ),
            (KeySource::Command(vec![format!("no-such-program {KEY}")]), "cannot be started"),
            (
                KeySource::Command(vec!["no-such-program --token=secret".to_owned()]),
                "the command \"no-such-program\": it cannot be started",
            ),
            (shell("true"), "contains no key"),
            (shell(&format!("yes {KEY}")), "larger than 65536 bytes"),
            (
                shell(&format!("echo {KEY}; echo denied {KEY} >&2; exit 3")),
                "3) with the error output \"denied (key)",
            ),
        ] {
            let message = source.load().unwrap_err().to_string();
            assert!(message.contains(cause) && !message.contains(&KEY[..12]), "{message}");
        }
    }

    #[test]
    fn command_that_hangs_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        // The reader reaches the end of the pipe only when the command's child has exited.
        let reader = spawn({
            let pipe = pipe.clone();
            move || std::fs::read(pipe)
        });
        let source = shell(&format!("echo {KEY}; sleep 600 3>{} & wait", pipe.display()));
        let message = source.load_within(Duration::from_secs(2)).unwrap_err().to_string();
        assert!(message.contains("did not finish within 2s"), "{message}");
        reader.unwrap().recv_timeout(Duration::from_secs(60)).unwrap().unwrap();

        let message = KeySource::File(pipe).load_within(Duration::from_millis(50)).unwrap_err().to_string();
        assert!(message.contains("could not be read within"), "{message}");
    }
}
