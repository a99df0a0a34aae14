//! Keys that begin with `r`.
//!
//! TiKV's change stream decodes them as RawKV keys of API V2, whatever wrote them, and omits their transactions (tikv/tikv
//! `components/cdc/src/delegate.rs`, `sink_put`). Sidecars poll these keys instead. Older sidecars did not, but their metas claim to
//! cover them, so readers have to distinguish the two.
//!
//! The writer ID of a [`ChainLink`] does that. It is part of every meta's name and of every note about an earlier writer, so the
//! distinction survives truncations, copies and caches, and older readers are not affected. Older writers used the second half of a
//! random UUID, which always begins with the variant bits `10`. Current writers begin with `11`.

use bytes::Bytes;

use crate::catalog::{UnloggedChange, UnloggedKind};
use crate::chain::ChainLink;
use crate::{EncodedKey, EncodedRange, Ts};

/// The first byte of these keys, encoded or not.
pub const FIRST_BYTE: u8 = b'r';
/// The first of these keys.
pub const START: Bytes = Bytes::from_static(&[FIRST_BYTE]);
/// The first key after them.
pub const END: Bytes = Bytes::from_static(&[FIRST_BYTE + 1]);

const VARIANT_SHIFT: u32 = 62;

/// Returns the range of these keys.
pub fn range() -> EncodedRange {
    EncodedRange::new(
        EncodedKey::encode(&START).into_bytes(),
        EncodedKey::encode(&END).into_bytes(),
    )
}

/// Turns a random number into the ID of a writer that logs these keys.
pub fn writer_id(random: u64) -> u64 {
    random | (0b11 << VARIANT_SHIFT)
}

/// Returns whether the writer of a meta may have omitted changes of these keys.
pub fn may_be_omitted_by(link: ChainLink) -> bool {
    link.writer >> VARIANT_SHIFT == 0b10
}

/// Returns the catalog entry for a cluster that had these keys when an older sidecar was replaced.
///
/// It is an ingest without a duration, which counters never produce. The effect is the same: keys are missing until the next snapshot.
pub fn loss(found_at: Ts) -> UnloggedChange {
    UnloggedChange {
        kind: UnloggedKind::Ingest,
        from: found_at,
        to: found_at,
    }
}

/// Returns whether a catalog entry is a [`loss`].
pub fn is_loss(change: &UnloggedChange) -> bool {
    *change == loss(change.to)
}
