//! The Rust worker of the conformance suite. `cluster-test/workers/README.md` defines its input and output.

#![expect(clippy::print_stdout, reason = "the suite reads the events from stdout")]

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use client::{Client, ClientConfig, Outcome, ProducerConfig, ProducerRecord, QueueRecord, QueueWorker};
use futures::future::join_all;
use rustix::process::{Signal, getpid, kill_process};
use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};

/// The value of a record, which tells the handler what to do.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Job {
    id: u64,
    action: String,
    ms: u64,
    times: u32,
    path: PathBuf,
}

/// Prints the last events of a handler that is dropped before it returns.
struct CancellationReport(Option<(u64, u32)>);

impl Drop for CancellationReport {
    fn drop(&mut self) {
        if let Some((id, attempt)) = self.0 {
            println!("lost {id} {attempt}\nend {id} {attempt}");
        }
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [_http_urls, queue, concurrency, prefetch] = arguments.as_slice() else {
        bail!("usage: ALTAIR_ADDR=ADDRESSES conformance-driver URLS QUEUE CONCURRENCY PREFETCH");
    };
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let mut sigterm = signal(SignalKind::terminate())?;
    let second_sigterm = tokio::runtime::Handle::current();
    let stop = async move {
        sigterm.recv().await;
        // The SDK leaves signals to the application.
        second_sigterm.spawn(async move {
            sigterm.recv().await;
            std::process::exit(128 + Signal::TERM.as_raw());
        });
    };
    let client = Client::connect(ClientConfig::from_env()?).await?;
    if std::env::var("DRIVER_MODE").is_ok_and(|mode| mode == "produce") {
        return produce(&client, queue).await;
    }
    let mut queues = queue.split(',');
    let first = client.queue(queues.next().unwrap_or_default());
    let mut worker =
        queues.fold(first, QueueWorker::then).parallel(concurrency.parse()?).batch(prefetch.parse()?);
    if let Ok(limit) = std::env::var("DRIVER_TIME_LIMIT") {
        worker = worker
            .time_limit(humantime::parse_duration(&limit).inspect_err(|error| println!("error {error}"))?);
    }
    let result = worker.run_until(handle, stop).await;
    match &result {
        Ok(()) => println!("stopped"),
        Err(error) => println!("error {}", error.code().code()),
    }
    Ok(result?)
}

/// For each number on stdin, produces that many records concurrently.
async fn produce(client: &Client, topic: &str) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    let send = || async {
        let delivery = producer.send(ProducerRecord::new(topic, r#"{"id": 0}"#)).await;
        delivery.map_err(|error| error.into_api().code)?.await.map_err(|error| error.api().code)
    };
    for line in std::io::stdin().lines() {
        let count: usize = line?.trim().parse()?;
        match join_all((0..count).map(|_| send())).await.into_iter().find_map(Result::err) {
            Some(code) => println!("error {}", code.code()),
            None => println!("produced {count}"),
        }
    }
    Ok(())
}

async fn handle(record: QueueRecord) -> Result<Outcome> {
    let job: Job = serde_json::from_slice(record.value.as_deref().unwrap_or_default())?;
    println!("start {} {}", job.id, record.attempt());
    let mut report = CancellationReport(Some((job.id, record.attempt())));
    let outcome = perform(&job, &record).await;
    report.0.take();
    println!("end {} {}", job.id, record.attempt());
    outcome
}

async fn perform(job: &Job, record: &QueueRecord) -> Result<Outcome> {
    let duration = Duration::from_millis(job.ms);
    match job.action.as_str() {
        "fail" if job.times == 0 || record.attempt() <= job.times => bail!("poison"),
        "reject" => return Ok(Outcome::Rejected("unwanted".to_owned())),
        "retry" if record.attempt() <= job.times => return Ok(Outcome::Release(duration)),
        "crash" => {
            if job.ms > 0 {
                tokio::time::sleep(duration).await;
            }
            kill_process(getpid(), Signal::KILL)?;
        }
        "hang" => std::future::pending().await,
        "hold" => hold(job, record).await,
        "" | "fail" if job.ms > 0 => tokio::time::sleep(duration).await,
        _ => {}
    }
    Ok(Outcome::Done)
}

async fn hold(job: &Job, record: &QueueRecord) {
    let mut is_reported = false;
    while !job.path.exists() {
        if !is_reported && record.is_lease_lost() {
            is_reported = true;
            println!("lost {} {}", job.id, record.attempt());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
