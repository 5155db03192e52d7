//! Measures the hardware limits of this machine without a broker: the fsync rate, the throughput of the raw
//! log write path, and loopback throughput.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use disk::{AlignedBuf, Disk, OpenOptions, OsDisk};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::contest::Figures;
use super::nats_load::WARMUP_UNDER_LOAD;

/// Size of the ring file, which is zeroed in advance like the files of the write-ahead log.
const FILE: u64 = 64 << 20;
/// Size of a batch, and the number of batches that a producer has in flight.
const BATCH: usize = 64 << 10;
const IN_FLIGHT: usize = 16;
/// Size of the segment file, which wraps around when it is full, and the number of bytes after which
/// writeback is started.
const SEGMENT: u64 = 1 << 30;
const WRITTEN_BACK: u64 = 4 << 20;
const MIB: f64 = 1024.0 * 1024.0;

/// Measures the number of synced 4 KiB writes per second.
///
/// # Errors
/// Fails on a disk I/O error.
pub(super) async fn syncs(span: Duration) -> Result<Figures> {
    let rate = tokio::task::spawn_blocking(move || -> Result<f64> {
        let dir = tempfile::tempdir()?;
        let mut log = Ring::open(dir.path(), 4096)?;
        let begun = Instant::now();
        let mut count = 0.0;
        while begun.elapsed() < span {
            log.append()?;
            count += 1.0;
        }
        Ok(count / begun.elapsed().as_secs_f64())
    });
    Ok(Figures::from([("records", rate.await??)]))
}

/// Measures the throughput of the raw write path: all in-flight batches go to the log in one synced write,
/// are checksummed, and are then written to a segment through the page cache. As for brokers, the measurement
/// starts after a warm-up under load, and the page cache is written back continuously.
///
/// # Errors
/// Fails on a disk I/O error.
pub(super) async fn pipeline(span: Duration) -> Result<Figures> {
    let rate = tokio::task::spawn_blocking(move || -> Result<f64> {
        let dir = tempfile::tempdir()?;
        let mut log = Ring::open(dir.path(), BATCH * IN_FLIGHT)?;
        let disk = OsDisk::new();
        let created = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let segment = disk.open(&dir.path().join("segment"), created)?;
        let begun = Instant::now() + WARMUP_UNDER_LOAD;
        let (mut total, mut end, mut sum) = (0_u64, 0_u64, 0_u32);
        while begun.elapsed() < span {
            log.append()?;
            sum ^= crc32c::crc32c(log.bytes());
            segment.write_at(log.bytes(), end)?;
            end += log.bytes().len() as u64;
            if end.is_multiple_of(WRITTEN_BACK) {
                segment.start_writeback(end - WRITTEN_BACK, WRITTEN_BACK)?;
            }
            end %= SEGMENT;
            if Instant::now() >= begun {
                total += log.bytes().len() as u64;
            }
        }
        std::hint::black_box(sum);
        Ok(total as f64 / begun.elapsed().as_secs_f64() / MIB)
    });
    Ok(Figures::from([("mib", rate.await??)]))
}

/// A file that is written as a ring buffer, with direct I/O if possible.
struct Ring {
    file: std::sync::Arc<dyn disk::DiskFile>,
    buf: AlignedBuf,
    at: u64,
}

impl Ring {
    fn open(dir: &Path, len: usize) -> Result<Self> {
        let disk = OsDisk::new();
        let path = dir.join("ring");
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = disk.open(&path, options)?;
        file.zero(0, FILE)?;
        file.sync_data()?;
        let file = disk.open(&path, OpenOptions { direct: true, ..options }).unwrap_or(file);
        Ok(Self { file, buf: AlignedBuf::zeroed(len), at: 0 })
    }

    fn bytes(&self) -> &[u8] {
        self.buf.as_slice()
    }

    /// Writes the buffer at the current position and syncs the file.
    fn append(&mut self) -> Result<()> {
        let len = self.buf.as_slice().len() as u64;
        if self.at + len > FILE {
            self.at = 0;
        }
        self.file.write_at(self.buf.as_slice(), self.at)?;
        self.file.sync_data()?;
        self.at += len;
        Ok(())
    }
}

/// Measures the throughput of one TCP connection on the loopback interface.
///
/// # Errors
/// Fails on a network I/O error.
pub(super) async fn loopback(span: Duration) -> Result<Figures> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let address = listener.local_addr()?;
    let read = async {
        let (mut stream, _) = listener.accept().await?;
        let (mut buf, mut total) = (vec![0; BATCH], 0_u64);
        loop {
            match stream.read(&mut buf).await? {
                0 => return Ok::<u64, anyhow::Error>(total),
                count => total += count as u64,
            }
        }
    };
    let write = async {
        let mut stream = TcpStream::connect(address).await?;
        let buf = vec![7; BATCH];
        let begun = Instant::now();
        while begun.elapsed() < span {
            stream.write_all(&buf).await?;
        }
        stream.shutdown().await.context("failed to close the connection")?;
        Ok(begun.elapsed())
    };
    let (total, took) = tokio::try_join!(read, write)?;
    Ok(Figures::from([("mib", total as f64 / took.as_secs_f64() / MIB)]))
}
