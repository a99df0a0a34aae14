//! Decides whether a region is streamed, polled or both, and combines the progress of the two.

use pitr_format::{EncodedRange, Ts};

/// The resolved timestamp of each source of a region; `None` for a source that is not used.
#[derive(Debug)]
pub(super) struct Sources {
    pub streamed: Option<Ts>,
    pub polled: Option<Ts>,
}

impl Sources {
    /// Returns the sources for the `wanted` keys of a region, starting at `from`, and the ranges to poll.
    pub fn choose(
        region: &EncodedRange,
        wanted: &[EncodedRange],
        omitted: Option<&EncodedRange>,
        from: Ts,
    ) -> (Sources, Vec<EncodedRange>) {
        let parts: Vec<_> = wanted
            .iter()
            .filter_map(|range| range.intersect(region))
            .collect();
        let polled: Vec<_> = parts
            .iter()
            .filter_map(|part| part.intersect(omitted?))
            .collect();
        let sources = Sources {
            streamed: (polled != parts).then_some(from),
            polled: (!polled.is_empty()).then_some(from),
        };
        (sources, polled)
    }

    /// Every change of the region up to this timestamp was handed over.
    pub fn resolved(&self) -> Ts {
        self.streamed
            .into_iter()
            .chain(self.polled)
            .min()
            .unwrap_or_default()
    }
}
