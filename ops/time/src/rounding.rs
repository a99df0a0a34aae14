//! Recognizes TSOs that may have lost their last digits. JavaScript, jq 1.6 and spreadsheets round numbers above 2^53, and none of them
//! writes a leading zero, so that marks a TSO as exact.

use pitr_format::Ts;

use crate::Point;

/// The distance between neighboring doubles of the size of a TSO, from 1994 to 2039.
const DOUBLE_STEP: u64 = 64;
/// The precision of a TSO in a spreadsheet, which keeps 15 digits.
const SPREADSHEET_STEP: u64 = 1000;

/// Returns the TSO in `text` if it may be rounded, and its largest distance from the original.
pub fn possibly_rounded(text: &str) -> Option<(Ts, u64)> {
    match Point::parse(text) {
        Ok(Point::Tso(ts)) if !text.trim_start().starts_with('0') => Some((ts, rounding_step(ts)?)),
        _ => None,
    }
}

/// Returns a TSO as the value of a flag in a printed command, which must not be refused as rounded.
pub fn argument(ts: Ts) -> String {
    let plain = ts.to_string();
    match possibly_rounded(&plain) {
        Some(_) => format!("0{plain}"),
        None => plain,
    }
}

fn rounding_step(ts: Ts) -> Option<u64> {
    // A wall-clock time as a TSO.
    if ts.logical() == 0 {
        return None;
    }
    let ts = ts.get();
    let nearest_double = ts.saturating_add(DOUBLE_STEP / 2) / DOUBLE_STEP * DOUBLE_STEP;
    // Written with all digits, with 17, or with as few as distinguish it from its neighbors.
    let is_double = ts == nearest_double
        || ts.is_multiple_of(10) && nearest_double.abs_diff(ts) <= 5
        || ts.is_multiple_of(100);
    if ts.is_multiple_of(SPREADSHEET_STEP) {
        Some(SPREADSHEET_STEP)
    } else {
        is_double.then_some(DOUBLE_STEP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_other_programs_make_of_a_tso_looks_rounded() {
        // By jq 1.6 and JavaScript for 470630700887572481 - 1, as the integer of a double, with 17 digits, by a spreadsheet.
        for (ts, step) in [
            (470_630_700_887_572_500, 64),
            (470_630_700_887_572_544, 64),
            (471_234_567_890_123_460, 64),
            (470_630_700_887_572_000, 1000),
        ] {
            assert_eq!(rounding_step(Ts::new(ts)), Some(step), "{ts}");
        }
        for ts in [470_630_700_887_572_481, 470_630_700_887_572_470, u64::MAX] {
            assert_eq!(rounding_step(Ts::new(ts)), None, "{ts}");
        }
        // Times are multiples of 64 too.
        assert_eq!(rounding_step(Ts::compose(1_795_313_719_640, 0)), None);
    }

    #[test]
    fn a_printed_argument_is_read_as_its_tso_and_never_as_rounded() {
        for ts in (470_630_700_887_572_000..470_630_700_887_574_000).map(Ts::new) {
            let printed = argument(ts);
            assert_eq!(Point::parse(&printed), Ok(Point::Tso(ts)));
            assert_eq!(possibly_rounded(&printed), None, "{printed}");
        }
    }
}
