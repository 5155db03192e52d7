//! Reads records from a file or a pipe, in one of several formats: [`delimiter_splitter`], [`text_lines`], [`csv`], [`json`].
//!
//! Each format is a parser function that reads an [`ParserInputAndSink`] to its end and emits records to it. The
//! parser runs on a dedicated thread, so it may block on input.

pub(crate) mod charset_reader;
pub(crate) mod csv;
pub(crate) mod csv_column_mapping;
pub(crate) mod delimiter_splitter;
pub(crate) mod input_record;
pub(crate) mod json;
pub(crate) mod key_extractor;
pub(crate) mod text_lines;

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

use self::input_record::{InputError, InputRecord, RecordContent};
use crate::exit_codes::CommandFailure;
use crate::stderr_messages;

/// Size of one read from the file or pipe.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Number of input bytes whose records are sent to the producer together. Kept small because each record
/// takes a few hundred bytes of memory, however short it is.
const PARSE_CHUNK_BYTES: usize = 64 << 10;
/// Number of parsed chunks that can wait for the producer. Together with one record of maximum size, they
/// stay below 16 MiB.
const QUEUE_CAPACITY: usize = 8;
/// After [`BackgroundInputReader::stop`], how long to wait for records that were already read before assuming that
/// there are no more.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// Parses a whole input into records.
pub(crate) type InputParser = Box<dyn FnOnce(&mut ParserInputAndSink) -> Result<(), ParseStopReason> + Send>;

/// The reason why parsing stopped before the end of the input.
#[derive(Debug)]
pub(crate) enum ParseStopReason {
    /// The input is invalid or cannot be read.
    Failed(InputError),
    /// The receiver no longer wants records.
    Cancelled,
}

impl From<InputError> for ParseStopReason {
    fn from(error: InputError) -> Self {
        Self::Failed(error)
    }
}

/// Reads records on a dedicated thread, because standard input only supports blocking reads.
#[derive(Debug)]
pub(crate) struct BackgroundInputReader {
    queue: mpsc::Receiver<Result<Vec<InputRecord>, InputError>>,
    /// Set to make the thread stop reading.
    stop_requested: Arc<AtomicBool>,
    /// Number of bytes read so far. `total_bytes` is the size of the input, if it is known.
    pub(crate) bytes_read: Arc<AtomicU64>,
    pub(crate) total_bytes: Option<u64>,
}

impl BackgroundInputReader {
    /// Reads a file, or standard input for `None` and `-`.
    pub(crate) fn open(file: Option<&Path>, parser: InputParser) -> Result<Self, CommandFailure> {
        let (source, total_bytes): (Box<dyn Read + Send>, _) = match file {
            Some(path) if path != Path::new("-") => open_file(path)?,
            _ => (Box::new(io::stdin()), None),
        };
        Self::start(source, total_bytes, parser)
    }

    fn start(
        source: Box<dyn Read + Send>,
        total_bytes: Option<u64>,
        parser: InputParser,
    ) -> Result<Self, CommandFailure> {
        let (sender, queue) = mpsc::channel(QUEUE_CAPACITY);
        let bytes_read = Arc::new(AtomicU64::new(0));
        let stop_requested = Arc::new(AtomicBool::new(false));
        let source = ParserInputAndSink {
            reader: source,
            buffer: vec![0; READ_BUFFER_BYTES],
            unconsumed: 0..0,
            is_eof: false,
            records: Vec::new(),
            last_number: 0,
            sender,
            bytes_read: Arc::clone(&bytes_read),
            stop_requested: Arc::clone(&stop_requested),
        };
        std::thread::Builder::new().name("input".to_owned()).spawn(move || source.run(parser))?;
        Ok(Self { queue, stop_requested, bytes_read, total_bytes })
    }

    /// Returns the next records, or `None` at the end of the input.
    ///
    /// # Cancel safety
    /// Cancel safe: no records are lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<Result<Vec<InputRecord>, InputError>> {
        if !self.stop_requested.load(Ordering::Relaxed) {
            return self.queue.recv().await;
        }
        // The thread may be blocked on input that never arrives.
        tokio::time::timeout(DRAIN_TIMEOUT, self.queue.recv()).await.ok().flatten()
    }

    /// Stops reading. Records that were already read are still returned, because a pipe cannot be read twice.
    /// Only an incomplete last record is dropped.
    pub(crate) fn stop(&self) {
        self.stop_requested.store(true, Ordering::Relaxed);
    }
}

/// Opens a file and returns it with its size. A named pipe is opened lazily by the first read.
fn open_file(path: &Path) -> Result<(Box<dyn Read + Send>, Option<u64>), CommandFailure> {
    let open_error =
        |error| CommandFailure::new(ErrorCode::LocalIo, format!("cannot open {}: {error}", path.display()));
    let metadata = std::fs::metadata(path).map_err(open_error)?;
    if metadata.is_dir() {
        return Err(CommandFailure::new(ErrorCode::LocalIo, format!("{} is a directory", path.display())));
    }
    if !metadata.file_type().is_fifo() {
        return Ok((open(path).map_err(open_error)?, metadata.is_file().then_some(metadata.len())));
    }
    if !path.starts_with("/dev") {
        stderr_messages::note(&format!("{} is a named pipe: waiting for a writer", path.display()));
    }
    Ok((Box::new(LazilyOpenedNamedPipe { path: path.to_owned(), opened: None }), None))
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
struct LazilyOpenedNamedPipe {
    path: PathBuf,
    opened: Option<Box<dyn Read + Send>>,
}

impl Read for LazilyOpenedNamedPipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.opened {
            Some(pipe) => pipe.read(buffer),
            None => self.opened.insert(open(&self.path)?).read(buffer),
        }
    }
}

/// The parser's view of an input: provides its bytes and forwards the parsed records to the [`BackgroundInputReader`].
pub(crate) struct ParserInputAndSink {
    reader: Box<dyn Read + Send>,
    buffer: Vec<u8>,
    /// The range of `buffer` that has been read but not consumed yet.
    unconsumed: Range<usize>,
    /// True once the input has ended. It must not be read again, because a terminal would wait for more
    /// input.
    is_eof: bool,
    /// Records that were parsed since the last chunk was taken.
    records: Vec<InputRecord>,
    /// Number of the last record.
    last_number: u64,
    sender: mpsc::Sender<Result<Vec<InputRecord>, InputError>>,
    bytes_read: Arc<AtomicU64>,
    stop_requested: Arc<AtomicBool>,
}

impl ParserInputAndSink {
    fn run(mut self, parser: InputParser) {
        let result = parser(&mut self);
        // Records before an error are valid, so send them first.
        if let (Ok(()), Err(ParseStopReason::Failed(input_error))) = (self.flush(), result) {
            let _ = self.sender.blocking_send(Err(input_error));
        }
    }

    /// Returns the first bytes of the input without consuming them: at least two, unless the input is
    /// shorter.
    fn peek(&mut self) -> Result<&[u8], ParseStopReason> {
        while self.unconsumed.len() < 2 && self.fill_buffer()? {}
        Ok(self.buffer.get(self.unconsumed.clone()).unwrap_or_default())
    }

    /// Consumes the next chunk of bytes, or returns `None` at the end. First sends the pending records, which
    /// may block.
    fn next_chunk(&mut self) -> Result<Option<&[u8]>, ParseStopReason> {
        self.flush()?;
        if self.unconsumed.is_empty() && !self.fill_buffer()? {
            return Ok(None);
        }
        let begin = self.unconsumed.start;
        self.unconsumed.start = self.unconsumed.end.min(begin + PARSE_CHUNK_BYTES);
        Ok(self.buffer.get(begin..self.unconsumed.start))
    }

    /// Emits a parsed record.
    fn emit(&mut self, number: u64, content: RecordContent) {
        self.last_number = number;
        self.records.push(InputRecord { number, content });
    }

    fn flush(&mut self) -> Result<(), ParseStopReason> {
        if self.records.is_empty() {
            return Ok(());
        }
        self.sender
            .blocking_send(Ok(std::mem::take(&mut self.records)))
            .map_err(|_| ParseStopReason::Cancelled)
    }

    /// Reads more bytes into the buffer. Returns false at the end of the input.
    fn fill_buffer(&mut self) -> Result<bool, ParseStopReason> {
        if self.stop_requested.load(Ordering::Relaxed) {
            return Err(ParseStopReason::Cancelled);
        }
        if self.unconsumed.is_empty() {
            self.unconsumed = 0..0;
        }
        let free_space = self.buffer.get_mut(self.unconsumed.end..).unwrap_or_default();
        let result = if self.is_eof { Ok(0) } else { self.reader.read(free_space) };
        match result {
            Ok(count) => {
                self.unconsumed.end += count;
                self.is_eof = count == 0;
                self.bytes_read.fetch_add(count as u64, Ordering::Relaxed);
                Ok(count > 0)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.fill_buffer(),
            Err(error) => {
                let error = ApiError::new(ErrorCode::LocalIo, format!("cannot read the input: {error}"));
                let number = self.last_number + 1;
                Err(InputError { number, line: number, column: 0, error: Box::new(error) }.into())
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::charset_reader::CharsetDecodingReader;
    use super::csv::CsvParser;
    use super::delimiter_splitter::DelimiterSplitter;
    use super::*;

    /// A reader that returns at most the given number of bytes per read.
    struct ShortReadTestReader(io::Cursor<Vec<u8>>, usize);

    impl Read for ShortReadTestReader {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let limit = buffer.len().min(self.1);
            self.0.read(&mut buffer[..limit])
        }
    }

    /// Parses an input that arrives in chunks of `step` bytes. Returns its records and the error that stopped
    /// parsing, if any.
    pub(crate) fn parse_bytes(
        bytes: &[u8],
        step: usize,
        parser: impl FnOnce(&mut ParserInputAndSink) -> Result<(), ParseStopReason> + Send + 'static,
    ) -> (Vec<InputRecord>, Option<InputError>) {
        let source = ShortReadTestReader(io::Cursor::new(bytes.to_vec()), step);
        let mut records = BackgroundInputReader::start(Box::new(source), None, Box::new(parser)).unwrap();
        let mut parsed = Vec::new();
        while let Some(next) = records.queue.blocking_recv() {
            match next {
                Ok(more) => parsed.extend(more),
                Err(error) => return (parsed, Some(error)),
            }
        }
        (parsed, None)
    }

    /// Converts the output of [`parse_bytes`] to a `Result`, discarding the records if there is an error.
    pub(crate) fn into_result(
        (parsed, error): (Vec<InputRecord>, Option<InputError>),
    ) -> Result<Vec<InputRecord>, InputError> {
        error.map_or(Ok(parsed), Err)
    }

    pub(crate) fn raw_bytes(parsed: InputRecord) -> bytes::Bytes {
        match parsed.content {
            RecordContent::Raw(record) => record,
            RecordContent::Fields(fields) => panic!("expected a raw record, found {fields:?}"),
        }
    }

    #[tokio::test]
    async fn records_read_from_a_pipe_are_returned_after_stop() {
        let (source, mut writer) = io::pipe().unwrap();
        let lines = DelimiterSplitter::new(b"\n".to_vec(), false);
        let parser = Box::new(move |source: &mut ParserInputAndSink| lines.parse(source));
        let mut records = BackgroundInputReader::start(Box::new(source), None, parser).unwrap();
        io::Write::write_all(&mut writer, b"one\ntwo\nthr").unwrap();
        while records.bytes_read.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        records.stop();
        assert_eq!(records.next().await.unwrap().unwrap().len(), 2);
        // The third record is incomplete, and its remainder may never arrive.
        assert!(records.next().await.is_none());
    }

    #[tokio::test]
    async fn reader_starts_at_requested_record_and_reports_later_errors() {
        let table = b"value\na,b\n\"b\n\"\nc\n\"d";
        let csv = CsvParser::new(csv_column_mapping::CsvColumnArgs::default(), None, false).starting_at(3);
        let parser = Box::new(|source: &mut ParserInputAndSink| {
            csv.parse(CharsetDecodingReader::new(source, text_encoding::CharsetDecoder::new()))
        });
        let mut records = BackgroundInputReader::start(Box::new(&table[..]), None, parser).unwrap();
        let numbers: Vec<u64> =
            records.next().await.unwrap().unwrap().iter().map(|record| record.number).collect();
        assert_eq!(numbers, [3, 5]);
        let error = records.next().await.unwrap().unwrap_err();
        assert_eq!((error.number, error.column), (6, 1), "{}", error.error);
        assert!(records.next().await.is_none());
    }
}
