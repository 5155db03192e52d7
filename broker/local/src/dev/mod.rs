//! `altair dev`: brokers on this machine without Docker, and a console to them. The same words work at its prompt and as
//! one-shot commands from another terminal, which reach it through a Unix socket in its directory.

mod noted;
mod secured;
mod session;
mod socket;
mod traffic;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, IsTerminal, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use crate::supervise::{ClusterSpec, LocalCluster, PortChoice, own_machine};
use anyhow::{Context, Result};
use clap::Args;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::print::{note, say};
use noted::Note;
use secured::Secured;
pub use secured::{MakeCertificates, write_secret};
use session::{Next, Session};
use socket::Request;

/// Commands that may wait while one is carried out; a person types one at a time.
const QUEUE: usize = 16;
/// How often the console looks whether a broker ended by itself.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Brokers on this machine, and a console to them.
///
/// Without COMMAND it starts the brokers and reads commands. With COMMAND it sends that one to the console that runs in the same
/// directory: `altair dev broker kill 2`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!("Commands (at the prompt, or as COMMAND):\n{}", words::HELP))]
pub struct DevArgs {
    /// Number of brokers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    brokers: u32,
    /// Directory for the configuration, log and data of each broker; it is kept for the next start.
    #[arg(long, value_name = "DIR", default_value = ".altair-dev", env = "ALTAIR_DEV_DIR")]
    dir: PathBuf,
    /// Set a key of the configuration of all brokers; can be repeated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    settings: Vec<String>,
    /// Use any free ports, instead of those from 7400, 7500, 8080 and 9092 on.
    #[arg(long)]
    free_ports: bool,
    /// Encrypt connections and ask for logins. The first user is the one of ALTAIR_SECURITY__ADMIN__NAME, or admin, with the
    /// password of ALTAIR_SECURITY__ADMIN__PASSWORD, or one that is made up.
    #[arg(long)]
    tls: bool,
    /// Send this command to the console that is already running in DIR, for example: broker kill 2.
    #[arg(value_name = "COMMAND")]
    words: Vec<String>,
}

/// Runs the console, or one command of it. In `file` the console notes where it and its brokers are.
///
/// # Errors
/// If brokers do not start, or no console runs for a one-shot command.
pub fn run(args: DevArgs, file: Option<PathBuf>, certify: MakeCertificates) -> Result<ExitCode> {
    crate::in_runtime(play(args, file, certify))
}

async fn play(args: DevArgs, file: Option<PathBuf>, certify: MakeCertificates) -> Result<ExitCode> {
    if !args.words.is_empty() {
        return one_shot(&args, file.as_deref()).await;
    }
    std::fs::create_dir_all(&args.dir).with_context(|| format!("creating {}", args.dir.display()))?;
    let dir = args.dir.canonicalize().with_context(|| format!("resolving {}", args.dir.display()))?;
    let listener = socket::bind(&dir).await?;
    let mut settings = settings(&args.settings)?;
    let has_kafka = settings.contains_key("kafka.addr");
    let secured = args.tls.then(|| Secured::prepare(&dir, &mut settings, certify)).transpose()?;
    let mut own = BTreeMap::new();
    if let Some(secured) = &secured {
        own = (1..=args.brokers).map(|id| (id, secured.broker())).collect();
    }
    let cluster = LocalCluster::prepare(ClusterSpec {
        brokers: args.brokers,
        dir: dir.clone(),
        binary: std::env::current_exe().context("locating the current executable")?,
        ports: if args.free_ports { PortChoice::Free } else { PortChoice::Standard },
        kafka: !has_kafka,
        settings,
        own,
    })?;
    if cluster.ports_moved() {
        note("some of the default ports (7400.., 8080.., 7500..) are in use; using free ports instead");
    }
    let started = Instant::now();
    let kafka = if has_kafka { None } else { Some(cluster.addresses(1)?.kafka) };
    let console = format!("{}://{}", if args.tls { "https" } else { "http" }, cluster.addresses(1)?.http);
    let session = Session::start(cluster, secured.as_ref()).await?;
    let _note = Note::leave(file.as_deref(), &dir, &session.bootstrap());
    say(&greeting(&args, &session, (console, kafka), started));
    secured.iter().for_each(|secured| say(&secured.greeting(&session.bootstrap())));
    let (sender, requests) = mpsc::channel(QUEUE);
    let mut doors = JoinSet::new();
    doors.spawn(socket::serve(listener, sender.clone()));
    let terminate = signal(SignalKind::terminate())?;
    read_stdin(sender)?;
    converse(session, requests, terminate).await;
    doors.abort_all();
    let _ = std::fs::remove_file(socket::path(&dir));
    Ok(ExitCode::SUCCESS)
}

async fn one_shot(args: &DevArgs, file: Option<&Path>) -> Result<ExitCode> {
    let line = args.words.join(" ");
    if let Err(what) = words::parse(&line) {
        note(&format!("error: {what}"));
        return Ok(ExitCode::from(2));
    }
    let elsewhere = file.and_then(noted::console);
    Ok(match socket::ask(&args.dir, &line, elsewhere.as_deref()).await? {
        Ok(text) => {
            say(&text);
            ExitCode::SUCCESS
        }
        Err(text) => {
            note(&format!("error: {text}"));
            ExitCode::FAILURE
        }
    })
}

fn settings(given: &[String]) -> Result<BTreeMap<String, String>> {
    let mut settings = BTreeMap::from([own_machine()]);
    for setting in given {
        let (key, value) = setting
            .split_once('=')
            .filter(|(key, _)| key.contains('.'))
            .with_context(|| format!("\"{setting}\" is not of the form SECTION.KEY=VALUE"))?;
        settings.insert(key.to_owned(), value.to_owned());
    }
    Ok(settings)
}

fn greeting(
    args: &DevArgs,
    session: &Session,
    (console, kafka): (String, Option<SocketAddr>),
    started: Instant,
) -> String {
    let bootstrap = session.bootstrap();
    // These are the brokers that altair-cli finds by itself.
    let is_standard = bootstrap.starts_with("127.0.0.1:7400");
    let addr = if is_standard { String::new() } else { format!("--addr {bootstrap} ") };
    // Where a login is needed, the line with it comes below.
    let next = if args.tls {
        String::new()
    } else {
        format!("altair-cli {addr}topic create orders --rf {}   |   ", args.brokers.min(3))
    };
    let kafka = kafka.map(|address| format!("Kafka clients: {address}\n")).unwrap_or_default();
    format!(
        "{} brokers ready in {} ms: {bootstrap}\nconsole: {console}\n{kafka}data, configs and logs: {}\nnext: {next}help   |   quit",
        args.brokers,
        started.elapsed().as_millis(),
        args.dir.display(),
    )
}

/// Longest command.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Reads commands from standard input on a thread of its own; its end is not the console's, so that a script may start
/// `altair dev` in the background.
fn read_stdin(requests: mpsc::Sender<Request>) -> Result<()> {
    let interactive = std::io::stdin().is_terminal();
    std::thread::Builder::new().name("console".to_owned()).spawn(move || {
        let mut input = std::io::stdin().lock();
        loop {
            let mut line = String::new();
            // What never ends a line is no console.
            match (&mut input).take(LINE_BYTES_MAX as u64).read_line(&mut line) {
                Ok(1..) if line.len() < LINE_BYTES_MAX => {}
                _ => return,
            }
            if line.trim().is_empty() {
                continue;
            }
            let (sender, answer) = oneshot::channel();
            if requests.blocking_send(Request { line, answer: sender }).is_err() {
                return;
            }
            match answer.blocking_recv() {
                Ok(Ok(text)) => say(&text),
                Ok(Err(text)) => note(&format!("error: {text}")),
                Err(_) => return,
            }
            if interactive {
                say("");
            }
        }
    })?;
    Ok(())
}

/// Carries out commands until one says quit, or a signal comes.
async fn converse(mut session: Session, mut requests: mpsc::Receiver<Request>, mut terminate: Signal) {
    let mut ended = BTreeSet::new();
    loop {
        tokio::select! {
            request = requests.recv() => {
                let Some(request) = request else { break };
                let outcome = match words::parse(&request.line) {
                    Ok(word) => session.obey(word).await.map_err(|error| format!("{error:#}")),
                    Err(what) => Err(what),
                };
                let next = outcome.as_ref().map_or(Next::GoOn, |(_, next)| *next);
                let _ = request.answer.send(outcome.map(|(text, _)| text));
                if next == Next::Stop {
                    break;
                }
            }
            _ = tokio::signal::ctrl_c() => break,
            _ = terminate.recv() => break,
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
        for news in session.surprises(&mut ended) {
            note(&news);
        }
    }
    note("stopping the brokers");
    session.stop().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_need_a_section_a_key_and_a_value() {
        let good = settings(&["storage.segment_bytes=1MiB".to_owned()]).unwrap();
        assert_eq!(good.get("storage.segment_bytes").map(String::as_str), Some("1MiB"));
        assert!(good.contains_key("push.allow"), "local webhook endpoints are allowed by default");
        let own = settings(&["push.allow=[]".to_owned()]).unwrap();
        assert_eq!(own.get("push.allow").map(String::as_str), Some("[]"));
        assert!(settings(&["segment_bytes=1".to_owned()]).is_err());
        assert!(settings(&["storage.segment_bytes".to_owned()]).is_err());
    }
}
