//! The least work that a replicated, durable write needs. Three threads exchange a record over TCP, and each stores it
//! with one direct write and one `fdatasync`. There is no protocol, no async runtime and no state.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow};
use disk::{AlignedBuf, DIRECT_ALIGN, Disk as _, DiskFile, OpenOptions, OsDisk};
use tokio::time::Instant;

use super::scheduler_statistics::ThreadStatistics;
use crate::benchmark_framework::Measurements;

pub(super) const RECORD_BYTES: usize = 200;
/// A replica overwrites this many blocks in turn, so that a write changes no metadata of the file.
const LOG_BLOCKS: usize = 4_096;

/// Writes one record at a time. Returns the number of records, and the replicas' scheduler statistics.
pub(super) fn write_for(duration: Duration) -> Result<(f64, Measurements)> {
    let directory = tempfile::tempdir()?;
    let (first, first_thread) = start_replica(&directory.path().join("1"), Vec::new())?;
    let (second, second_thread) = start_replica(&directory.path().join("2"), Vec::new())?;
    let (mut leader, leader_thread) = start_replica(&directory.path().join("3"), vec![first, second])?;
    let (deadline, mut records) = (Instant::now() + duration, 0.0);
    while Instant::now() < deadline {
        leader.write_all(&[b'x'; RECORD_BYTES])?;
        leader.read_exact(&mut [0])?;
        records += 1.0;
    }
    drop(leader);
    let mut total = ThreadStatistics::default();
    for thread in [leader_thread, first_thread, second_thread] {
        total += thread.join().map_err(|_| anyhow!("a replica panicked"))??;
    }
    Ok((records, total.into_measurements()))
}

/// Returns the connection to a new replica, and its thread, which ends when the connection closes.
fn start_replica(
    path: &Path,
    followers: Vec<TcpStream>,
) -> Result<(TcpStream, JoinHandle<Result<ThreadStatistics>>)> {
    let options = OpenOptions { create: true, write: true, direct: true, ..OpenOptions::default() };
    let log = OsDisk::new().open(path, options)?;
    log.write_at(AlignedBuf::zeroed(LOG_BLOCKS * DIRECT_ALIGN).as_slice(), 0)?;
    log.sync_data()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (connection, (accepted, _)) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
    connection.set_nodelay(true)?;
    accepted.set_nodelay(true)?;
    Ok((connection, thread::spawn(move || serve(accepted, &log, followers))))
}

fn serve(
    mut client: TcpStream,
    log: &Arc<dyn DiskFile>,
    mut followers: Vec<TcpStream>,
) -> Result<ThreadStatistics> {
    let mut block = AlignedBuf::zeroed(DIRECT_ALIGN);
    for index in (0..LOG_BLOCKS).cycle() {
        let record = &mut block.as_mut_slice()[..RECORD_BYTES];
        if client.read_exact(record).is_err() {
            break;
        }
        followers.iter_mut().try_for_each(|follower| follower.write_all(record))?;
        log.write_at(block.as_slice(), (index * DIRECT_ALIGN) as u64)?;
        log.sync_data()?;
        followers.iter_mut().try_for_each(|follower| follower.read_exact(&mut [0]))?;
        client.write_all(&[0])?;
    }
    ThreadStatistics::read(Path::new("/proc/thread-self"))
}
