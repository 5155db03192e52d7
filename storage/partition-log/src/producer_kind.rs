//! The kinds of entries in the producer table. Each kind has its own limit, so it never evicts another.
//!
//! A producer id from [`ProducerStamp::FIRST_KEY_ID`] up is a hash, and its epoch names the kind.

use wire::record::ProducerStamp;

/// Determines which entries of the producer table can evict each other. The last three require feature level 16.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProducerKind {
    /// An idempotent producer, or an application's idempotency key.
    Application,
    /// An idempotency key of the broker's own write.
    InternalKey,
    /// An idempotency key of 32 hexadecimal digits, which an SDK or an application may have chosen.
    HexadecimalKey,
    /// An idempotency key that an SDK has generated for one request.
    GeneratedKey,
    /// An HTTP client that numbers its requests. The epoch of a batch is [`Self::epoch`] plus that number.
    HttpProducer,
}

impl ProducerKind {
    pub(crate) const COUNT: usize = 5;
    const SDK_KINDS: [Self; 3] = [Self::HexadecimalKey, Self::GeneratedKey, Self::HttpProducer];

    /// The epoch of a batch of this kind whose producer id is a hash.
    #[must_use]
    pub fn epoch(self) -> u16 {
        match self {
            Self::InternalKey => ProducerStamp::INTERNAL_KEY_EPOCH,
            Self::Application => ProducerStamp::CHECKSUM_KEY_EPOCH,
            Self::HexadecimalKey => 3,
            Self::GeneratedKey => 4,
            Self::HttpProducer => 256,
        }
    }

    /// Returns the kind of a batch's producer.
    #[must_use]
    pub fn of(stamp: &ProducerStamp) -> Self {
        Self::decode(stamp.id.0, stamp.epoch, true)
    }

    /// Without `has_sdk_kinds`, classifies a producer as brokers below feature level 16 do.
    pub(crate) fn decode(id: u64, epoch: u16, has_sdk_kinds: bool) -> Self {
        let epoch = epoch.min(Self::HttpProducer.epoch());
        let mut kinds = Self::SDK_KINDS.into_iter().filter(|_| has_sdk_kinds).chain([Self::InternalKey]);
        kinds
            .find(|kind| id >= ProducerStamp::FIRST_KEY_ID && kind.epoch() == epoch)
            .unwrap_or(Self::Application)
    }

    pub(crate) fn is_sdk_kind(self) -> bool {
        Self::SDK_KINDS.contains(&self)
    }
}
