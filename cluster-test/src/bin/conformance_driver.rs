//! The Rust worker of the conformance suite. `cluster-test/workers/README.md` defines its input and output.

#![expect(clippy::print_stdout, reason = "the suite reads the events from stdout")]

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use client::{Client, ClientConfig, Outcome, QueueRecord};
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

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [_http_urls, queue, concurrency, prefetch] = arguments.as_slice() else {
        bail!("usage: ALTAIR_ADDR=ADDRESSES conformance-driver URLS QUEUE CONCURRENCY PREFETCH");
    };
    let mut sigterm = signal(SignalKind::terminate())?;
    let stop = async move {
        sigterm.recv().await;
    };
    let client = Client::connect(ClientConfig::from_env()?).await?;
    let worker = client.queue(queue.as_str()).parallel(concurrency.parse()?).batch(prefetch.parse()?);
    let result = worker.run_until(handle, stop).await;
    match &result {
        Ok(()) => println!("stopped"),
        Err(error) => println!("error {}", error.code().code()),
    }
    Ok(result?)
}

async fn handle(record: QueueRecord) -> Result<Outcome> {
    let job: Job = serde_json::from_slice(record.value.as_deref().unwrap_or_default())?;
    println!("start {} {}", job.id, record.attempt());
    let outcome = perform(&job, &record).await;
    println!("end {} {}", job.id, record.attempt());
    outcome
}

async fn perform(job: &Job, record: &QueueRecord) -> Result<Outcome> {
    let duration = Duration::from_millis(job.ms);
    match job.action.as_str() {
        "fail" => bail!("poison"),
        "reject" => return Ok(Outcome::Rejected("unwanted".to_owned())),
        "retry" if record.attempt() <= job.times => return Ok(Outcome::Release(duration)),
        "hold" => hold(job, record).await,
        "" if job.ms > 0 => tokio::time::sleep(duration).await,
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
