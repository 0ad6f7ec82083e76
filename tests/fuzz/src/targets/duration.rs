//! Durations in the format of Go, and sizes. The input is read as both.

use serde_json::Value;
use spine_core::ByteSize;
use spine_model::duration::GoDuration;

pub(crate) fn run(input: &[u8]) -> bool {
    str::from_utf8(input).is_ok_and(|text| check_duration(text) | check_size(text))
}

fn check_duration(text: &str) -> bool {
    let Ok(duration) = GoDuration::parse(text) else { return false };
    assert_eq!(GoDuration::parse(&duration.to_string()), Ok(duration));
    assert_eq!(serde_json::from_value::<GoDuration>(Value::from(text)).unwrap(), duration);
    assert!(duration.ttl().map_or(duration.0 <= 0, |ttl| GoDuration::from(ttl) >= duration));
    // The two round fractions differently.
    if !text.contains('.')
        && let Ok(other) = humantime::parse_duration(text)
    {
        assert_eq!(i64::try_from(other.as_nanos()), Ok(duration.0));
    }
    true
}

#[expect(clippy::cast_precision_loss, reason = "the comparison allows for it")]
fn check_size(text: &str) -> bool {
    let Some(ByteSize(bytes)) = ByteSize::parse(text) else { return false };
    assert_eq!(ByteSize::parse(&ByteSize(bytes).exact()), Some(ByteSize(bytes)));
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let number: f64 = number.trim().parse().expect("a size begins with a number");
    let expected = number * ByteSize::parse(&format!("1{unit}")).unwrap().0 as f64;
    assert!((bytes as f64 - expected).abs() <= 1.0 + expected / 1e12, "{bytes}");
    true
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let durations = ["0", "1h15m30.918s", "-.5ms", "+11us9ns", "12\u{b5}s", "9223372036854775807ns"];
    let sizes = ["4096", "512MiB", " 1.5 GB", "2Gi", "20000kb", "16777215.99TiB"];
    durations.into_iter().chain(sizes).map(Vec::from).collect()
}
