//! `EncryptedFile`: reads and writes of an encrypted file at any byte position.
//!
//! | stored bytes | content |
//! |---|---|
//! | first 4096 or 8192 | one or two header blocks |
//! | following | the ciphertext, each byte at its plaintext position |
//! | last 16 | padding, so that the last cipher block is whole whatever length a crash leaves |
//!
//! - A block that is stored as zeros reads as zeros, so holes and preallocated space work as in a plain file.
//! - The bytes after the end of the content are undefined, because a crash can cut a file anywhere. They are
//!   zeroed before the file grows over them.
//! - A write that starts or ends within a block rewrites the block's other bytes, which may be durable. This
//!   relies on the device writing an aligned block atomically.
//! - A file without a valid header is empty. The first write discards any stored bytes and adds the header,
//!   so empty marker files need no space.
//!
//! Data is copied no more often than in a plain file, apart from the pass of the cipher itself between the
//! caller's buffer and a buffer of the thread.

use std::cell::Cell;
use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, OnceLock};

use disk::{AlignedBuf, DiskError, DiskFile, Result, locked_for_io, saturating_usize};
use mutant::Mutant;

use crate::file_header::FileHeader;
use crate::file_keys::{FileKeys, SharedFileState};
use crate::parallel::for_each_in_parallel;
use crate::xts::{BLOCK_BYTES, CipherDirection, UNIT_BYTES, XtsContext};

const BLOCK: u64 = BLOCK_BYTES as u64;
const UNIT: u64 = UNIT_BYTES as u64;
/// Maximum bytes per system call through the page cache. The ciphertext of a chunk stays in the CPU cache.
const CHUNK_BYTES: u64 = 256 << 10;
/// Maximum bytes per direct write. It is larger, because each one waits for the device.
const DIRECT_CHUNK_BYTES: u64 = 8 << 20;
/// A large direct write is encrypted in parts of this size, each of which takes far longer than starting a thread.
const PARALLEL_PART_BYTES: u64 = 1 << 20;

static ZEROS: [u8; UNIT_BYTES] = [0; UNIT_BYTES];

thread_local! {
    /// The buffer for the ciphertext of one chunk.
    static CIPHERTEXT: Cell<Option<AlignedBuf>> = const { Cell::new(None) };
}

/// An open encrypted file.
pub(crate) struct EncryptedFile {
    buffered: Arc<dyn DiskFile>,
    /// A second handle if the caller asked for direct I/O. It serves the aligned writes, but cannot access the
    /// padding.
    direct: Option<Arc<dyn DiskFile>>,
    keys: Arc<FileKeys>,
    /// Set once the file is known to have a header.
    state: OnceLock<Arc<SharedFileState>>,
}

impl EncryptedFile {
    /// Wraps the handles of a stored file. Fails if the file's data key is unknown.
    pub(crate) fn new(
        buffered: Arc<dyn DiskFile>,
        direct: Option<Arc<dyn DiskFile>>,
        keys: Arc<FileKeys>,
    ) -> Result<Self> {
        let file = Self { buffered, direct, keys, state: OnceLock::new() };
        if file.state()?.is_none() && FileHeader::is_corrupt(&*file.buffered)? {
            let path = file.path().display();
            tracing::warn!(%path, "the file's encryption header is corrupt or incomplete; treating the file as empty");
        }
        Ok(file)
    }

    /// Returns `None` while the file has no header. Another handle can add one at any time.
    fn state(&self) -> Result<Option<&SharedFileState>> {
        if self.state.get().is_none()
            && let Some(state) = self.keys.load(&*self.buffered)?
        {
            self.state.get_or_init(|| state);
        }
        Ok(self.state.get().map(Arc::as_ref))
    }

    fn state_for_write(&self) -> Result<&SharedFileState> {
        if let Some(state) = self.state.get() {
            return Ok(state);
        }
        let state = self.keys.load_or_create(&*self.buffered)?;
        Ok(self.state.get_or_init(|| state))
    }

    fn content_len(&self, state: &SharedFileState) -> Result<u64> {
        Ok(self.buffered.len()?.saturating_sub(state.header.overhead()))
    }

    /// Returns the direct handle if there is one and it can write this range.
    fn direct_for(&self, range: &Range<u64>) -> Option<&dyn DiskFile> {
        self.direct.as_deref().filter(|_| range.start.is_multiple_of(UNIT) && range.end.is_multiple_of(UNIT))
    }

    /// Reads up to `buf.len()` bytes. `read_stored` fills a buffer from a stored position and returns the number
    /// of bytes that it read.
    fn read(
        state: &SharedFileState,
        buf: &mut [u8],
        offset: u64,
        read_stored: impl Fn(&mut [u8], u64) -> Result<usize>,
    ) -> Result<usize> {
        let mut done = 0;
        for chunk in split_into_chunks(offset..offset.saturating_add(buf.len() as u64), CHUNK_BYTES) {
            let (base, first_block) = (round_down(chunk.start, UNIT), round_down(chunk.start, BLOCK));
            // Reading one block more than requested shows whether the last bytes are content or padding.
            let end = with_ciphertext_buffer(chunk.end - base + BLOCK, |ciphertext| {
                let read = read_stored(
                    &mut ciphertext[saturating_usize(first_block - base)..],
                    state.header.content_start() + first_block,
                )?;
                let end = (first_block + read as u64).saturating_sub(BLOCK).max(chunk.start);
                state.cipher.with_context(CipherDirection::Decrypt, |context| {
                    for part in split_into_chunks(chunk.start..end, UNIT) {
                        let unit = &ciphertext[saturating_usize(round_down(part.start, UNIT) - base)..];
                        decrypt(context, unit, part.start, &mut buf[relative_to(offset, &part)]);
                    }
                });
                Ok::<_, DiskError>(end)
            })?;
            done = saturating_usize(end - offset);
            if end < chunk.end {
                break;
            }
        }
        Ok(done)
    }

    /// Returns the plaintext of the block at `position`, including any bytes after the end of the content.
    fn read_block(&self, state: &SharedFileState, position: u64) -> Result<[u8; BLOCK_BYTES]> {
        let (mut unit, mut block) = ([0; UNIT_BYTES], [0; BLOCK_BYTES]);
        let stored = &mut unit[saturating_usize(position % UNIT)..][..BLOCK_BYTES];
        self.buffered.read_exact_at(stored, state.header.content_start() + position)?;
        state
            .cipher
            .with_context(CipherDirection::Decrypt, |context| decrypt(context, &unit, position, &mut block));
        Ok(block)
    }

    /// Writes the next bytes of `source` to `range`, in a file whose content has `len` bytes. The caller holds
    /// the write lock.
    fn write_chunk(
        &self,
        state: &SharedFileState,
        source: &mut GatherCursor<'_>,
        range: Range<u64>,
        len: u64,
    ) -> Result<()> {
        let blocks = round_down(range.start, BLOCK)..range.end.next_multiple_of(BLOCK);
        let existing_block = |is_needed: bool, position: u64| match is_needed && position < len {
            true => self.read_block(state, position),
            false => Ok([0; BLOCK_BYTES]),
        };
        let head = existing_block(blocks.start < range.start, blocks.start)?;
        let tail = existing_block(range.end < blocks.end.min(len), blocks.end - BLOCK)?;
        let direct = self.direct_for(&range);
        let stored_end = if range.end > len && direct.is_none() { range.end + BLOCK } else { blocks.end };
        let base = round_down(range.start, UNIT);
        let encrypt = |source: &mut GatherCursor<'_>, range: Range<u64>, ciphertext: &mut [u8]| {
            let (base, mut staged) = (round_down(range.start, UNIT), [0; UNIT_BYTES]);
            state.cipher.with_context(CipherDirection::Encrypt, |context| {
                for part in split_into_chunks(range.clone(), UNIT) {
                    let unit_start = round_down(part.start, UNIT);
                    let plaintext =
                        source.next_unit(&mut staged, relative_to(unit_start, &part), &head, &tail);
                    context.process_unit(
                        unit_start / UNIT,
                        plaintext,
                        &mut ciphertext[saturating_usize(unit_start - base)..],
                    );
                }
            });
            let end = range.end.next_multiple_of(BLOCK);
            let padding = &mut ciphertext[saturating_usize(end - base)..];
            padding.fill(0);
            if mutant::is_active(Mutant::LastBlockPlain) && range.end < end {
                padding.copy_from_slice(&staged[saturating_usize((end - BLOCK) % UNIT)..][..padding.len()]);
            }
        };
        with_ciphertext_buffer(stored_end - base, |ciphertext| {
            if direct.is_some() && range.end - range.start >= 2 * PARALLEL_PART_BYTES {
                let parts = split_into_chunks(range.clone(), PARALLEL_PART_BYTES)
                    .zip(ciphertext.chunks_mut(saturating_usize(PARALLEL_PART_BYTES)))
                    .map(|(part, output)| (source.split_off(output.len()), part, output));
                for_each_in_parallel(parts.collect(), |(mut source, part, output)| {
                    encrypt(&mut source, part, output)
                });
            } else {
                encrypt(source, range.clone(), ciphertext);
            }
            let stored = &ciphertext[saturating_usize(blocks.start - base)..];
            let write = || {
                direct
                    .unwrap_or(&*self.buffered)
                    .write_at(stored, state.header.content_start() + blocks.start)
            };
            if blocks == range { write() } else { rewrite(state, write) }
        })
    }

    /// Zeroes the rest of the last block and the padding of a file whose content has `len` bytes. The caller
    /// holds the write lock.
    fn zero_after_end(&self, state: &SharedFileState, len: u64) -> Result<()> {
        let (last_block, used) = (round_down(len, BLOCK), saturating_usize(len % BLOCK));
        let mut stored = [0; 2 * BLOCK_BYTES];
        let stored = &mut stored[..used + BLOCK_BYTES];
        // The padding is missing if something else has emptied the open file.
        self.buffered.read_at(stored, state.header.content_start() + last_block)?;
        let padding = &stored[used.next_multiple_of(BLOCK_BYTES)..];
        if *padding != ZEROS[..padding.len()] {
            self.buffered.write_at(
                &ZEROS[..padding.len()],
                state.header.content_start() + len.next_multiple_of(BLOCK),
            )?;
        }
        if used > 0 {
            let block = self.read_block(state, last_block)?;
            if block[used..] != ZEROS[used..BLOCK_BYTES] {
                self.write_chunk(state, &mut GatherCursor::new(&[&block[..used]]), last_block..len, len)?;
            }
        }
        Ok(())
    }

    /// Extends the content with zeros if it is shorter than `new_len`. The caller holds the write lock.
    fn grow(&self, state: &SharedFileState, new_len: u64) -> Result<()> {
        let len = self.content_len(state)?;
        if new_len > len {
            self.zero_after_end(state, len)?;
            self.buffered.set_len(new_len + state.header.overhead())?;
        }
        Ok(())
    }
}

impl DiskFile for EncryptedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        let Some(state) = self.state()? else { return Ok(0) };
        Self::read(state, buf, offset, |stored, position| {
            if let Some(read) = read_between_rewrites(state, || self.buffered.read_at(stored, position))? {
                return Ok(read);
            }
            let _guard = locked_for_io(&state.write_lock);
            self.buffered.read_at(stored, position)
        })
    }

    fn read_nowait(&self, buf: &mut [u8], offset: u64) -> Result<bool> {
        let Some(state) = self.state.get() else { return Ok(false) };
        let read = Self::read(state, buf, offset, |stored, position| {
            let is_cached = read_between_rewrites(state, || self.buffered.read_nowait(stored, position))?;
            Ok(if is_cached == Some(true) { stored.len() } else { 0 })
        })?;
        Ok(read == buf.len())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.write_vectored_at(&[buf], offset)
    }

    fn write_vectored_at(&self, bufs: &[&[u8]], offset: u64) -> Result<()> {
        let range = offset..offset + bufs.iter().map(|buf| buf.len() as u64).sum::<u64>();
        if range.is_empty() {
            return Ok(());
        }
        let (state, mut source) = (self.state_for_write()?, GatherCursor::new(bufs));
        let chunk_bytes = if self.direct_for(&range).is_some() { DIRECT_CHUNK_BYTES } else { CHUNK_BYTES };
        for chunk in split_into_chunks(range, chunk_bytes) {
            let _guard = locked_for_io(&state.write_lock);
            let len = self.content_len(state)?;
            if chunk.end > len && self.direct_for(&chunk).is_some() {
                self.grow(state, chunk.end)?;
            } else if chunk.start > len {
                self.zero_after_end(state, len)?;
            }
            self.write_chunk(state, &mut source, chunk, len)?;
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<()> {
        self.buffered.sync_data()
    }

    fn start_writeback(&self, offset: u64, len: u64) -> Result<()> {
        let Some(state) = self.state.get() else { return Ok(()) };
        self.buffered.start_writeback(state.header.content_start() + offset, len)
    }

    fn release_cache(&self, offset: u64, len: u64) -> Result<()> {
        let Some(state) = self.state.get() else { return Ok(()) };
        self.buffered.release_cache(state.header.content_start() + offset, len)
    }

    fn set_len(&self, len: u64) -> Result<()> {
        if len == 0 && self.state()?.is_none() {
            return Ok(());
        }
        let state = self.state_for_write()?;
        let _guard = locked_for_io(&state.write_lock);
        // Recovery keeps a file by setting its length. A power loss before its first sync can have torn a header copy.
        if let Some(intact) = FileHeader::find_damaged_copy(&*self.buffered) {
            match self.buffered.write_at(&intact, 0) {
                Err(DiskError::Full { .. }) => {}
                written => written.and_then(|()| self.buffered.sync_data())?,
            }
        }
        if len >= self.content_len(state)? {
            return self.grow(state, len);
        }
        self.buffered.set_len(len + state.header.overhead())?;
        match self.zero_after_end(state, len) {
            // A truncation must succeed on a full disk, where a copy-on-write filesystem rejects every write.
            Err(DiskError::Full { .. }) => Ok(()),
            zeroed => zeroed,
        }
    }

    fn zero_range(&self, offset: u64, len: u64) -> Result<()> {
        if len == 0 {
            return Ok(());
        }
        let (state, end) = (self.state_for_write()?, offset + len);
        let first_block = offset.next_multiple_of(BLOCK).min(end);
        let blocks = first_block..round_down(end, BLOCK).max(first_block);
        {
            let _guard = locked_for_io(&state.write_lock);
            self.grow(state, end)?;
            let file = self.direct_for(&blocks).unwrap_or(&*self.buffered);
            file.zero_range(state.header.content_start() + blocks.start, blocks.end - blocks.start)?;
        }
        self.write_at(&ZEROS[..saturating_usize(blocks.start - offset)], offset)?;
        self.write_at(&ZEROS[..saturating_usize(end - blocks.end)], blocks.end)
    }

    fn punch_hole(&self, offset: u64, len: u64) -> Result<()> {
        let Some(state) = self.state()? else {
            // An empty file still shows whether the filesystem supports holes.
            return if self.buffered.is_empty()? { self.buffered.punch_hole(offset, len) } else { Ok(()) };
        };
        // Rewriting a part of a cipher block would need free space, and would disturb readers of the other part.
        let (start, end) = (offset.next_multiple_of(BLOCK), round_down(offset + len, BLOCK));
        self.buffered.punch_hole(state.header.content_start() + start, end.saturating_sub(start))
    }

    fn preallocate(&self, len: u64) -> Result<()> {
        let state = self.state_for_write()?;
        let _guard = locked_for_io(&state.write_lock);
        self.zero_after_end(state, self.content_len(state)?)?;
        self.buffered.preallocate(len + state.header.overhead())
    }

    fn len(&self) -> Result<u64> {
        self.state()?.map_or(Ok(0), |state| self.content_len(state))
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<()> {
        match self.read_at(buf, offset)? {
            read if read == buf.len() => Ok(()),
            read => Err(DiskError::ShortRead {
                path: self.path().to_owned(),
                offset,
                requested: buf.len(),
                len: offset + read as u64,
            }),
        }
    }

    fn path(&self) -> &Path {
        self.buffered.path()
    }
}

impl fmt::Debug for EncryptedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptedFile({:?})", self.path())
    }
}

/// The unwritten bytes of a vectored write.
#[derive(Clone)]
struct GatherCursor<'a> {
    current: &'a [u8],
    rest: std::slice::Iter<'a, &'a [u8]>,
}

impl<'a> GatherCursor<'a> {
    fn new(bufs: &'a [&'a [u8]]) -> Self {
        Self { current: &[], rest: bufs.iter() }
    }

    /// Consumes up to `max_len` contiguous bytes.
    fn next_bytes(&mut self, max_len: usize) -> &'a [u8] {
        while self.current.is_empty() {
            let next = self.rest.next();
            assert!(next.is_some(), "the buffers must cover the written range");
            self.current = next.copied().unwrap_or_default();
        }
        let (bytes, rest) = self.current.split_at(self.current.len().min(max_len));
        self.current = rest;
        bytes
    }

    /// Skips `len` bytes, and returns a cursor at the first of them.
    fn split_off(&mut self, mut len: usize) -> Self {
        let start = self.clone();
        while len > 0 {
            len -= self.next_bytes(len).len();
        }
        start
    }

    /// Consumes the bytes for `range` of a unit and returns the unit's plaintext up to the end of the range's
    /// last block. `head` and `tail` supply the other bytes of a partial first and last block; earlier blocks
    /// are arbitrary. A whole unit in one buffer is returned without being copied to `staged`.
    fn next_unit<'b>(
        &mut self,
        staged: &'b mut [u8; UNIT_BYTES],
        range: Range<usize>,
        head: &[u8; BLOCK_BYTES],
        tail: &[u8; BLOCK_BYTES],
    ) -> &'b [u8]
    where
        'a: 'b,
    {
        let mut position = range.start;
        while position < range.end {
            let bytes = self.next_bytes(range.end - position);
            if bytes.len() == UNIT_BYTES {
                return bytes;
            }
            staged[position..][..bytes.len()].copy_from_slice(bytes);
            position += bytes.len();
        }
        let (before, end) = (range.start % BLOCK_BYTES, range.end.next_multiple_of(BLOCK_BYTES));
        staged[range.start - before..range.start].copy_from_slice(&head[..before]);
        staged[range.end..end].copy_from_slice(&tail[BLOCK_BYTES - (end - range.end)..]);
        &staged[..end]
    }
}

/// Decrypts the bytes at `position` into `output`, which must end within the same unit. `unit` starts with the
/// ciphertext of that unit; the blocks before `position` may hold anything.
fn decrypt(context: &mut XtsContext, unit: &[u8], position: u64, output: &mut [u8]) {
    let mut decrypt_blocks = |ciphertext: &[u8], plaintext: &mut [u8]| {
        if *ciphertext == ZEROS[..ciphertext.len()] {
            return plaintext[..ciphertext.len()].fill(0);
        }
        context.process_unit(position / UNIT, ciphertext, plaintext);
        // An indexed loop is several times faster than iterators in an unoptimized build.
        let (blocks, mut index) = (ciphertext.as_chunks::<BLOCK_BYTES>().0, 0);
        while index < blocks.len() {
            if u128::from_ne_bytes(blocks[index]) == 0 {
                plaintext[index * BLOCK_BYTES..][..BLOCK_BYTES].fill(0);
            }
            index += 1;
        }
    };
    let (start, len) = (saturating_usize(position % UNIT), output.len());
    if start == 0 && len.is_multiple_of(BLOCK_BYTES) {
        return decrypt_blocks(&unit[..len], output);
    }
    let mut plaintext = [0; UNIT_BYTES];
    decrypt_blocks(&unit[..(start + len).next_multiple_of(BLOCK_BYTES)], &mut plaintext);
    output.copy_from_slice(&plaintext[start..start + len]);
}

/// Runs a write that replaces a block of which readers may be using a part. The caller holds the write lock.
fn rewrite(state: &SharedFileState, write: impl FnOnce() -> Result<()>) -> Result<()> {
    state.rewrites.fetch_add(1, Ordering::SeqCst);
    fence(Ordering::SeqCst);
    let written = write();
    state.rewrites.fetch_add(1, Ordering::SeqCst);
    written
}

/// Runs a read. Returns `None` if it overlapped a [`rewrite`] and may have seen half of a block.
fn read_between_rewrites<T>(state: &SharedFileState, read: impl FnOnce() -> Result<T>) -> Result<Option<T>> {
    let before = state.rewrites.load(Ordering::SeqCst);
    if !before.is_multiple_of(2) {
        return Ok(None);
    }
    let result = read()?;
    fence(Ordering::SeqCst);
    Ok((state.rewrites.load(Ordering::SeqCst) == before).then_some(result))
}

/// Runs `work` with an aligned buffer of `len` arbitrary bytes.
fn with_ciphertext_buffer<T>(len: u64, work: impl FnOnce(&mut [u8]) -> T) -> T {
    let len = saturating_usize(len);
    let buffer = CIPHERTEXT.take().filter(|buffer| buffer.len() >= len);
    let mut buffer = buffer.unwrap_or_else(|| AlignedBuf::zeroed(len.next_power_of_two()));
    let result = work(&mut buffer.as_mut_slice()[..len]);
    CIPHERTEXT.set(Some(buffer));
    result
}

/// Splits a range at unit boundaries into parts of at most `max_bytes`, which is a multiple of the unit size.
fn split_into_chunks(range: Range<u64>, max_bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let mut start = range.start;
    std::iter::from_fn(move || {
        let part = start..round_down(start, UNIT).saturating_add(max_bytes).min(range.end);
        start = part.end;
        (part.start < part.end).then_some(part)
    })
}

fn round_down(position: u64, multiple: u64) -> u64 {
    position - position % multiple
}

fn relative_to(base: u64, range: &Range<u64>) -> Range<usize> {
    saturating_usize(range.start - base)..saturating_usize(range.end - base)
}
