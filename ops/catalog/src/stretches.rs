//! Describes periods of restorable times in a sentence.

use pitr_format::Ts;
use pitr_notation::time;

/// Stretches of time that a sentence names, the newest ones.
pub const NAMED_STRETCHES: usize = 3;

/// `to any second from A to B, and from C to D, and to E`.
pub fn in_words(stretches: &[(Ts, Ts)]) -> String {
    let mut says_any_second = false;
    let words = stretches.iter().map(|(from, to)| {
        let is_point = from == to && stretches.len() > 1;
        let Some([first, last]) = rounded_inwards(*from, *to).filter(|_| !is_point) else {
            says_any_second = false;
            // Only its TSO can name a point between two milliseconds.
            let exact = rounded_inwards(*to, *to).map_or_else(|| time::line(*to), |[at, _]| at);
            return format!("to {exact}");
        };
        let begin = if says_any_second {
            ""
        } else {
            "to any second "
        };
        says_any_second = true;
        format!("{begin}from {first} to {last}")
    });
    words.collect::<Vec<_>>().join(", and ")
}

/// The first and the last whole second of an interval, so that both are accepted when they are pasted. Milliseconds if it contains no
/// whole second, and `None` if it contains no whole millisecond either.
fn rounded_inwards(from: Ts, to: Ts) -> Option<[String; 2]> {
    let first = from.physical_ms() + u64::from(from.logical() != 0);
    let last = to.physical_ms();
    let show = |ms: u64| time::show(Ts::compose(ms, 0));
    let first_second = first.next_multiple_of(1000);
    if first_second <= last {
        return Some([first_second, last].map(|ms| show(ms).to_second()));
    }
    (first <= last).then(|| [first, last].map(|ms| show(ms).local))
}
