//! Measures the hardware limits of this machine without a broker: the fsync rate, the throughput of the raw
//! log write path, and loopback throughput.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use disk::{AlignedBuf, Disk, OpenOptions, OsDisk};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::benchmark_framework::Measurements;
use super::nats_load::FULL_SPEED_WARMUP;

/// Size of the ring file, which is zeroed in advance like the files of the write-ahead log.
const RING_FILE_BYTES: u64 = 64 << 20;
/// Size of a batch, and the number of batches that a producer has in flight.
const BATCH_BYTES: usize = 64 << 10;
const BATCHES_IN_FLIGHT: usize = 16;
/// Size of the segment file, which wraps around when it is full, and the number of bytes after which
/// writeback is started.
const SEGMENT_BYTES: u64 = 1 << 30;
const WRITEBACK_BYTES: u64 = 4 << 20;
const MIB: f64 = 1024.0 * 1024.0;

/// Measures the number of synced 4 KiB writes per second.
///
/// # Errors
/// Fails on a disk I/O error.
pub(super) async fn measure_sync_rate(duration: Duration) -> Result<Measurements> {
    let rate = tokio::task::spawn_blocking(move || -> Result<f64> {
        let dir = tempfile::tempdir()?;
        let mut log = RingBufferFile::open(dir.path(), 4096)?;
        let started_at = Instant::now();
        let mut count = 0.0;
        while started_at.elapsed() < duration {
            log.append()?;
            count += 1.0;
        }
        Ok(count / started_at.elapsed().as_secs_f64())
    });
    Ok(Measurements::from([("records", rate.await??)]))
}

/// Measures the throughput of the raw write path: all in-flight batches go to the log in one synced write,
/// are checksummed, and are then written to a segment through the page cache. As for brokers, the measurement
/// starts after a warm-up under load, and the page cache is written back continuously.
///
/// # Errors
/// Fails on a disk I/O error.
pub(super) async fn measure_write_path(duration: Duration) -> Result<Measurements> {
    let rate = tokio::task::spawn_blocking(move || -> Result<f64> {
        let dir = tempfile::tempdir()?;
        let mut log = RingBufferFile::open(dir.path(), BATCH_BYTES * BATCHES_IN_FLIGHT)?;
        let disk = OsDisk::new();
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let segment = disk.open(&dir.path().join("segment"), options)?;
        let started_at = Instant::now() + FULL_SPEED_WARMUP;
        let (mut total, mut end, mut checksum) = (0_u64, 0_u64, 0_u32);
        while started_at.elapsed() < duration {
            log.append()?;
            checksum ^= crc32c::crc32c(log.bytes());
            segment.write_at(log.bytes(), end)?;
            end += log.bytes().len() as u64;
            if end.is_multiple_of(WRITEBACK_BYTES) {
                segment.start_writeback(end - WRITEBACK_BYTES, WRITEBACK_BYTES)?;
            }
            end %= SEGMENT_BYTES;
            if Instant::now() >= started_at {
                total += log.bytes().len() as u64;
            }
        }
        std::hint::black_box(checksum);
        Ok(total as f64 / started_at.elapsed().as_secs_f64() / MIB)
    });
    Ok(Measurements::from([("mib", rate.await??)]))
}

/// A file that is written as a ring buffer, with direct I/O if possible.
struct RingBufferFile {
    file: std::sync::Arc<dyn disk::DiskFile>,
    buf: AlignedBuf,
    position: u64,
}

impl RingBufferFile {
    fn open(dir: &Path, len: usize) -> Result<Self> {
        let disk = OsDisk::new();
        let path = dir.join("ring");
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = disk.open(&path, options)?;
        file.zero_range(0, RING_FILE_BYTES)?;
        file.sync_data()?;
        let file = disk.open(&path, OpenOptions { direct: true, ..options }).unwrap_or(file);
        Ok(Self { file, buf: AlignedBuf::zeroed(len), position: 0 })
    }

    fn bytes(&self) -> &[u8] {
        self.buf.as_slice()
    }

    /// Writes the buffer at the current position and syncs the file.
    fn append(&mut self) -> Result<()> {
        let len = self.buf.as_slice().len() as u64;
        if self.position + len > RING_FILE_BYTES {
            self.position = 0;
        }
        self.file.write_at(self.buf.as_slice(), self.position)?;
        self.file.sync_data()?;
        self.position += len;
        Ok(())
    }
}

/// Measures the throughput of one TCP connection on the loopback interface.
///
/// # Errors
/// Fails on a network I/O error.
pub(super) async fn measure_loopback(duration: Duration) -> Result<Measurements> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let address = listener.local_addr()?;
    let read = async {
        let (mut stream, _) = listener.accept().await?;
        let (mut buf, mut total) = (vec![0; BATCH_BYTES], 0_u64);
        loop {
            match stream.read(&mut buf).await? {
                0 => return Ok::<u64, anyhow::Error>(total),
                count => total += count as u64,
            }
        }
    };
    let write = async {
        let mut stream = TcpStream::connect(address).await?;
        let buf = vec![7; BATCH_BYTES];
        let started_at = Instant::now();
        while started_at.elapsed() < duration {
            stream.write_all(&buf).await?;
        }
        stream.shutdown().await.context("failed to close the connection")?;
        Ok(started_at.elapsed())
    };
    let (total, elapsed) = tokio::try_join!(read, write)?;
    Ok(Measurements::from([("mib", total as f64 / elapsed.as_secs_f64() / MIB)]))
}
