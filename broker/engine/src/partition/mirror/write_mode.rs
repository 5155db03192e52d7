//! The replicated write mode of a partition.
//!
//! The metadata stores the role of a topic, but partition leaders learn of it at different times. The write
//! mode is part of the partition's own log, so every replica accepts and rejects the same batches.

use wire::ids::Offset;

use crate::metadata::mirror::TopicRole;

/// Determines which appends a partition applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WriteMode {
    /// The partition accepts batches from producers.
    #[default]
    Writable = 0,
    /// The partition accepts no batches, but still recognizes a producer's retry as a duplicate.
    Sealed = 1,
    /// The partition accepts only batches that a mirror has copied.
    Mirroring = 2,
}

impl WriteMode {
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        [Self::Writable, Self::Sealed, Self::Mirroring].into_iter().find(|mode| *mode as u8 == code)
    }

    pub(crate) fn from_role(role: TopicRole) -> Self {
        match role {
            TopicRole::Writable => Self::Writable,
            TopicRole::Sealed | TopicRole::Detached => Self::Sealed,
            TopicRole::Copy => Self::Mirroring,
        }
    }

    pub(crate) fn to_role(self) -> TopicRole {
        match self {
            Self::Writable => TopicRole::Writable,
            Self::Sealed => TopicRole::Sealed,
            Self::Mirroring => TopicRole::Copy,
        }
    }
}

/// The write mode of a partition, and what a mirror has copied into it.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 1 | mode |
/// | 1 | 1 | has_copied |
/// | 2 | 8 | generation |
/// | 10 | 8 | copied_end |
/// | 18 | 8 | lost_records |
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriteModeState {
    /// The write mode.
    pub mode: WriteMode,
    /// True once a copy was applied. Records that the source removed before that do not count as lost.
    pub has_copied: bool,
    /// The generation of the topic role that set `mode`.
    pub generation: u64,
    /// The log end offset at which the partition last left [`WriteMode::Mirroring`].
    pub copied_end: Offset,
    /// Number of offsets that the source removed before they were copied.
    pub lost_records: u64,
}

impl WriteModeState {
    /// Encoded length in bytes.
    pub(crate) const LEN: usize = 26;

    /// Changes the mode, unless the partition has reached `generation`. `end` is the log end offset.
    pub(crate) fn set_mode(&mut self, mode: WriteMode, generation: u64, end: Offset) {
        if generation <= self.generation {
            return;
        }
        if self.mode == WriteMode::Mirroring {
            self.copied_end = end;
        }
        (self.mode, self.generation) = (mode, generation);
    }

    /// True if the partition accepts the writes that a mirror has prepared under `generation`.
    pub(crate) fn accepts_copy(&self, generation: u64) -> bool {
        self.mode == WriteMode::Mirroring && self.generation == generation
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = [self.generation, self.copied_end.0, self.lost_records].map(u64::to_le_bytes);
        [&[self.mode as u8, u8::from(self.has_copied)][..], numbers.as_flattened()].concat()
    }

    /// Returns `None` if the mode is unknown.
    pub(crate) fn decode(bytes: &[u8; Self::LEN]) -> Option<Self> {
        let number = |at: usize| u64::from_le_bytes(bytes[at..].first_chunk().copied().unwrap_or_default());
        Some(Self {
            mode: WriteMode::from_code(bytes[0])?,
            has_copied: bytes[1] != 0,
            generation: number(2),
            copied_end: Offset(number(10)),
            lost_records: number(18),
        })
    }
}
