//! Reads records from a file or a pipe, in one of several formats: [`split`], [`text`], [`csv`], [`json`].
//!
//! Each format is a parser function that reads an [`InputSource`] to its end and emits records to it. The
//! parser runs on a dedicated thread, so it may block on input.

pub(crate) mod columns;
pub(crate) mod csv;
pub(crate) mod json;
pub(crate) mod key;
pub(crate) mod piece;
pub(crate) mod split;
pub(crate) mod text;

use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use self::piece::{Content, Fault, Piece};
use crate::exit::Failure;
use crate::terminal;

/// Size of one read from the file or pipe.
const CHUNK: usize = 256 << 10;
/// Number of input bytes whose records are sent to the producer together. Kept small because each record
/// takes a few hundred bytes of memory, however short it is.
const PART: usize = 64 << 10;
/// Number of parsed chunks that can wait for the producer. Together with one record of maximum size, they
/// stay below 16 MiB.
const QUEUE: usize = 8;
/// After [`RecordReader::stop`], how long to wait for records that were already read before assuming that
/// there are no more.
const QUIET: Duration = Duration::from_millis(200);

/// Parses a whole input into records.
pub(crate) type Cut = Box<dyn FnOnce(&mut Source) -> Result<(), Stop> + Send>;

/// The reason why parsing stopped before the end of the input.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The input is invalid or cannot be read.
    Fault(Fault),
    /// The receiver no longer wants records.
    Unwanted,
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// Reads records on a dedicated thread, because standard input only supports blocking reads.
#[derive(Debug)]
pub(crate) struct Records {
    queue: mpsc::Receiver<Result<Vec<Piece>, Fault>>,
    /// Set to make the thread stop reading.
    ended: Arc<AtomicBool>,
    /// Number of bytes read so far. `total_bytes` is the size of the input, if it is known.
    pub(crate) read: Arc<AtomicU64>,
    pub(crate) total: Option<u64>,
}

impl Records {
    /// Reads a file, or standard input for `None` and `-`.
    pub(crate) fn open(file: Option<&Path>, cut: Cut) -> Result<Self, Failure> {
        let (source, total): (Box<dyn Read + Send>, _) = match file {
            Some(path) if path != Path::new("-") => open_file(path)?,
            _ => (Box::new(io::stdin()), None),
        };
        Self::start(source, total, cut)
    }

    fn start(source: Box<dyn Read + Send>, total: Option<u64>, cut: Cut) -> Result<Self, Failure> {
        let (sender, queue) = mpsc::channel(QUEUE);
        let read = Arc::new(AtomicU64::new(0));
        let ended = Arc::new(AtomicBool::new(false));
        let source = Source {
            from: source,
            chunk: vec![0; CHUNK],
            ready: 0..0,
            is_over: false,
            records: Vec::new(),
            last: 0,
            sender,
            read: Arc::clone(&read),
            ended: Arc::clone(&ended),
        };
        std::thread::Builder::new().name("input".to_owned()).spawn(move || source.run(cut))?;
        Ok(Self { queue, ended, read, total })
    }

    /// Returns the next records, or `None` at the end of the input.
    ///
    /// # Cancel safety
    /// Cancel safe: no records are lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<Result<Vec<Piece>, Fault>> {
        if !self.ended.load(Ordering::Relaxed) {
            return self.queue.recv().await;
        }
        // The thread may be blocked on input that never arrives.
        tokio::time::timeout(QUIET, self.queue.recv()).await.ok().flatten()
    }

    /// Stops reading. Records that were already read are still returned, because a pipe cannot be read twice.
    /// Only an incomplete last record is dropped.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}

/// Opens a file and returns it with its size. A named pipe is opened lazily by the first read.
fn open_file(path: &Path) -> Result<(Box<dyn Read + Send>, Option<u64>), Failure> {
    let failed = |error| Failure::new(ErrorCode::LocalIo, format!("cannot open {}: {error}", path.display()));
    let about = std::fs::metadata(path).map_err(failed)?;
    if about.is_dir() {
        return Err(Failure::new(ErrorCode::LocalIo, format!("{} is a directory", path.display())));
    }
    if !about.file_type().is_fifo() {
        return Ok((open(path).map_err(failed)?, about.is_file().then_some(about.len())));
    }
    if !path.starts_with("/dev") {
        terminal::note(&format!("{} is a named pipe: waiting for a writer", path.display()));
    }
    Ok((Box::new(NamedPipe { path: path.to_owned(), opened: None }), None))
}

#[expect(
    clippy::disallowed_types,
    reason = "reads the user's input file; the Disk abstraction is only for broker data"
)]
fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    Ok(Box::new(std::fs::File::open(path)?))
}

/// A lazily opened named pipe. Opening blocks until there is a writer, so it happens in the first read, on
/// the reader thread.
struct NamedPipe {
    path: PathBuf,
    opened: Option<Box<dyn Read + Send>>,
}

impl Read for NamedPipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.opened {
            Some(pipe) => pipe.read(buffer),
            None => self.opened.insert(open(&self.path)?).read(buffer),
        }
    }
}

/// The parser's view of an input: provides its bytes and forwards the parsed records to the [`RecordReader`].
pub(crate) struct Source {
    from: Box<dyn Read + Send>,
    chunk: Vec<u8>,
    /// The range of `buffer` that has been read but not consumed yet.
    ready: Range<usize>,
    /// True once the input has ended. It must not be read again, because a terminal would wait for more
    /// input.
    is_over: bool,
    /// Records that were parsed since the last chunk was taken.
    records: Vec<Piece>,
    /// Number of the last record.
    last: u64,
    sender: mpsc::Sender<Result<Vec<Piece>, Fault>>,
    read: Arc<AtomicU64>,
    ended: Arc<AtomicBool>,
}

impl Source {
    fn run(mut self, cut: Cut) {
        let stopped = cut(&mut self);
        // Records before an error are valid, so send them first.
        if let (Ok(()), Err(Stop::Fault(fault))) = (self.pass(), stopped) {
            let _ = self.sender.blocking_send(Err(fault));
        }
    }

    /// Returns the first bytes of the input without consuming them: at least two, unless the input is
    /// shorter.
    fn head(&mut self) -> Result<&[u8], Stop> {
        while self.ready.len() < 2 && self.fill()? {}
        Ok(self.chunk.get(self.ready.clone()).unwrap_or_default())
    }

    /// Consumes the next chunk of bytes, or returns `None` at the end. First sends the pending records, which
    /// may block.
    fn take(&mut self) -> Result<Option<&[u8]>, Stop> {
        self.pass()?;
        if self.ready.is_empty() && !self.fill()? {
            return Ok(None);
        }
        let begin = self.ready.start;
        self.ready.start = self.ready.end.min(begin + PART);
        Ok(self.chunk.get(begin..self.ready.start))
    }

    /// Emits a parsed record.
    fn put(&mut self, number: u64, content: Content) {
        self.last = number;
        self.records.push(Piece { number, content });
    }

    fn pass(&mut self) -> Result<(), Stop> {
        if self.records.is_empty() {
            return Ok(());
        }
        self.sender.blocking_send(Ok(std::mem::take(&mut self.records))).map_err(|_| Stop::Unwanted)
    }

    /// Reads more bytes into the buffer. Returns false at the end of the input.
    fn fill(&mut self) -> Result<bool, Stop> {
        if self.ended.load(Ordering::Relaxed) {
            return Err(Stop::Unwanted);
        }
        if self.ready.is_empty() {
            self.ready = 0..0;
        }
        let room = self.chunk.get_mut(self.ready.end..).unwrap_or_default();
        let read = if self.is_over { Ok(0) } else { self.from.read(room) };
        match read {
            Ok(count) => {
                self.ready.end += count;
                self.is_over = count == 0;
                self.read.fetch_add(count as u64, Ordering::Relaxed);
                Ok(count > 0)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.fill(),
            Err(error) => {
                let error = ApiError::new(ErrorCode::LocalIo, format!("cannot read the input: {error}"));
                let number = self.last + 1;
                Err(Fault { number, line: number, column: 0, error: Box::new(error) }.into())
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::csv::Csv;
    use super::split::Splitter;
    use super::text::Text;
    use super::*;

    /// A reader that returns at most the given number of bytes per read.
    struct Steps(io::Cursor<Vec<u8>>, usize);

    impl Read for Steps {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let most = buffer.len().min(self.1);
            self.0.read(&mut buffer[..most])
        }
    }

    /// Parses an input that arrives in chunks of `step` bytes. Returns its records and the error that stopped
    /// parsing, if any.
    pub(crate) fn cut(
        bytes: &[u8],
        step: usize,
        cut: impl FnOnce(&mut Source) -> Result<(), Stop> + Send + 'static,
    ) -> (Vec<Piece>, Option<Fault>) {
        let source = Steps(io::Cursor::new(bytes.to_vec()), step);
        let mut records = Records::start(Box::new(source), None, Box::new(cut)).unwrap();
        let mut pieces = Vec::new();
        while let Some(next) = records.queue.blocking_recv() {
            match next {
                Ok(more) => pieces.extend(more),
                Err(fault) => return (pieces, Some(fault)),
            }
        }
        (pieces, None)
    }

    /// Converts the output of [`parse_bytes`] to a `Result`, discarding the records if there is an error.
    pub(crate) fn whole((pieces, fault): (Vec<Piece>, Option<Fault>)) -> Result<Vec<Piece>, Fault> {
        fault.map_or(Ok(pieces), Err)
    }

    pub(crate) fn plain(piece: Piece) -> bytes::Bytes {
        match piece.content {
            Content::Plain(record) => record,
            Content::Parts(parts) => panic!("expected a raw record, found {parts:?}"),
        }
    }

    #[tokio::test]
    async fn what_was_taken_out_of_a_pipe_is_returned_also_if_nothing_more_is_wanted() {
        let (source, mut fill) = io::pipe().unwrap();
        let lines = Splitter::new(b"\n".to_vec(), false);
        let cut = Box::new(move |source: &mut Source| lines.cut(source));
        let mut records = Records::start(Box::new(source), None, cut).unwrap();
        io::Write::write_all(&mut fill, b"one\ntwo\nthr").unwrap();
        while records.read.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        records.end();
        assert_eq!(records.next().await.unwrap().unwrap().len(), 2);
        // The third record is incomplete, and its remainder may never arrive.
        assert!(records.next().await.is_none());
    }

    #[tokio::test]
    async fn reading_begins_at_the_record_that_is_wanted_and_tells_of_faults_behind_it() {
        let table = b"value\na,b\n\"b\n\"\nc\n\"d";
        let csv = Csv::new(columns::Columns::default(), None, false).starting_at(3);
        let cut = Box::new(|source: &mut Source| csv.cut(Text::new(source, plain_text::Decoder::new())));
        let mut records = Records::start(Box::new(&table[..]), None, cut).unwrap();
        let numbers: Vec<u64> =
            records.next().await.unwrap().unwrap().iter().map(|piece| piece.number).collect();
        assert_eq!(numbers, [3, 5]);
        let fault = records.next().await.unwrap().unwrap_err();
        assert_eq!((fault.number, fault.column), (6, 1), "{}", fault.error);
        assert!(records.next().await.is_none());
    }
}
