//! Sizes, for messages.

/// `1.50 MiB`, `2.00 GiB`.
pub fn bytes(n: u64) -> String {
    indicatif::HumanBytes(n).to_string()
}

/// Parses a size in the configuration of TiKV.
pub fn parse_size(text: &str) -> Option<u64> {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10), ("B", 0)];
    let (unit, bits) = units.into_iter().find(|(unit, _)| text.ends_with(unit))?;
    let number: f64 = text.strip_suffix(unit)?.trim().parse().ok()?;
    let bytes = number * f64::from(1 << bits);
    (bytes >= 0.0).then_some(bytes as u64)
}
