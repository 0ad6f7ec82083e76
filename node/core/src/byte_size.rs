//! Numbers of bytes as people write and read them.

use std::fmt;

/// Binary units with their powers of two, the largest first.
const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// Number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl ByteSize {
    /// Parses a number of bytes, which may have a unit: `512MiB`, `1.5 GB`, or `2Gi` as in Kubernetes. `2G` is
    /// refused, because programs disagree on its meaning.
    pub fn parse(text: &str) -> Option<Self> {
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
        u64::try_from(u128::from(digits) * unit / divisor).ok().map(Self)
    }

    /// Text that [`parse`](Self::parse) turns into the same number, such as `200MiB`.
    pub fn exact(self) -> String {
        let (unit, shift) =
            UNITS.into_iter().find(|(_, shift)| self.0.trailing_zeros() >= *shift).unwrap_or(("B", 0));
        format!("{}{unit}", self.0 >> shift)
    }
}

/// Formats the number rounded down, as in `1.5 MiB`.
impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((unit, shift)) = UNITS.into_iter().find(|(_, shift)| self.0 >> shift > 0) else {
            return write!(f, "{} B", self.0);
        };
        let tenths = (u128::from(self.0) * 10) >> shift;
        write!(f, "{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::ByteSize;

    #[test]
    fn a_fraction_has_no_sign() {
        assert_eq!(ByteSize::parse(".5kB"), Some(ByteSize(500)));
        assert_eq!(ByteSize::parse(".+5kB"), None);
    }

    #[test]
    fn the_exact_text_loses_nothing() {
        let texts = [200 << 20, 1_536 << 10, 1_000_001].map(|bytes| ByteSize(bytes).exact());
        assert_eq!(texts, ["200MiB", "1536KiB", "1000001B"]);
        assert_eq!(ByteSize::parse(&texts[2]), Some(ByteSize(1_000_001)));
    }
}
