//! Sizes in settings.

/// Parses a number of bytes, which may have a unit: `512MiB`, `1.5 GB`, or `2Gi` as in Kubernetes. `2G` is
/// refused, because programs disagree on its meaning.
pub(super) fn parse(text: &str) -> Option<u64> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
    let unit: u128 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" if fraction.is_empty() => 1,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "ki" | "kib" => 1 << 10,
        "mi" | "mib" => 1 << 20,
        "gi" | "gib" => 1 << 30,
        "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    // `parse` would take the sign in `.+5`.
    if fraction.starts_with('+') {
        return None;
    }
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    u64::try_from(u128::from(digits) * unit / divisor).ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_fraction_has_no_sign() {
        assert_eq!(super::parse(".5kB"), Some(500));
        assert_eq!(super::parse(".+5kB"), None);
    }
}
