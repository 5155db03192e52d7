//! Reads records from a file or a pipe, in one of several formats: [`split`], [`text`], [`csv`], [`json`].
//!
//! Each format is a function that takes its input from a [`Source`] up to the end, and gives the records back to it. It runs on a
//! thread of its own, where it may wait for bytes.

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

/// Bytes asked from the file or pipe at a time.
const CHUNK: usize = 256 << 10;
/// Bytes whose records are handed over together: small ones take some hundred bytes of memory each.
const PART: usize = 64 << 10;
/// Parts' worth of records that wait for the producer; with one record at its largest, below 16 MiB.
const QUEUE: usize = 8;
/// After [`Records::end`]: silence after which nothing that was read is under way any more.
const QUIET: Duration = Duration::from_millis(200);

/// Cuts an input into records, up to its end.
pub(crate) type Cut = Box<dyn FnOnce(&mut Source) -> Result<(), Stop> + Send>;

/// Why an input is not cut up to its end.
#[derive(Debug)]
pub(crate) enum Stop {
    /// What stands there is no record.
    Fault(Fault),
    /// Nobody wants more.
    Unwanted,
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// Records read by a thread of their own: standard input has no other way not to block everything else.
#[derive(Debug)]
pub(crate) struct Records {
    queue: mpsc::Receiver<Result<Vec<Piece>, Fault>>,
    /// Set when nothing more shall be read.
    ended: Arc<AtomicBool>,
    /// Bytes read so far, and how many there are if that is known.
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

    /// The next records; `None` at the end.
    ///
    /// # Cancel safety
    /// Safe: nothing is taken before it is returned.
    pub(crate) async fn next(&mut self) -> Option<Result<Vec<Piece>, Fault>> {
        if !self.ended.load(Ordering::Relaxed) {
            return self.queue.recv().await;
        }
        // The thread may wait for bytes that never come.
        tokio::time::timeout(QUIET, self.queue.recv()).await.ok().flatten()
    }

    /// Reads no further. What was taken out of a pipe already is still returned: nobody else can read it again. Only a record
    /// that has not come to its end is left out.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}

/// Opens a file. A named pipe is only opened by its first read.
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

/// A named pipe. Opening it waits until somebody writes, so its first read does that: only the reading thread may wait.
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

/// The bytes of an input for what cuts them, and the way of the records to whoever wants them.
pub(crate) struct Source {
    from: Box<dyn Read + Send>,
    chunk: Vec<u8>,
    /// The part of the chunk that was read and not taken yet.
    ready: Range<usize>,
    /// The input has come to its end. A terminal would begin anew.
    is_over: bool,
    /// Cut out since bytes were taken last.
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
        // What stands before a fault is sound.
        if let (Ok(()), Err(Stop::Fault(fault))) = (self.pass(), stopped) {
            let _ = self.sender.blocking_send(Err(fault));
        }
    }

    /// The first bytes of the input, at least two if it has as many.
    fn head(&mut self) -> Result<&[u8], Stop> {
        while self.ready.len() < 2 && self.fill()? {}
        Ok(self.chunk.get(self.ready.clone()).unwrap_or_default())
    }

    /// Takes the next bytes; `None` at the end. Records that were cut out before are handed over first: this may wait.
    fn take(&mut self) -> Result<Option<&[u8]>, Stop> {
        self.pass()?;
        if self.ready.is_empty() && !self.fill()? {
            return Ok(None);
        }
        let begin = self.ready.start;
        self.ready.start = self.ready.end.min(begin + PART);
        Ok(self.chunk.get(begin..self.ready.start))
    }

    /// Gives back a record.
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

    /// Reads on; false at the end.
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

    /// Bytes that come in pieces of so many.
    struct Steps(io::Cursor<Vec<u8>>, usize);

    impl Read for Steps {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let most = buffer.len().min(self.1);
            self.0.read(&mut buffer[..most])
        }
    }

    /// The records of an input that comes in pieces of `step` bytes, and the fault that ends it.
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

    /// The same, for what has no fault or nothing else that matters.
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
        // The third has not come to its end, and its rest may never come.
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
