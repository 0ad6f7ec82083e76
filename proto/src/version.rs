//! Matching of service versions, shared by servers and by clients that resolve instances themselves.

/// Returns true if an instance of `version` matches `wanted`. They must be equal except for a leading `v`. If
/// `wanted` begins with `^`, every compatible release matches: `^1.2` matches `1.2.0` and `1.9`, but not
/// `2.0` or `1.3.0-rc.1`.
pub fn will_do(version: &str, wanted: &str) -> bool {
    if bare(version) == bare(wanted) {
        return true;
    }
    let least = wanted.strip_prefix('^').and_then(release);
    let (Some((least, given)), Some((numbers, _))) = (least, release(version)) else {
        return false;
    };
    // A change of the first number that isn't zero marks an incompatible release.
    let kept = least.iter().position(|number| *number != 0);
    let kept = kept.unwrap_or(given - 1);
    numbers >= least && numbers[..=kept] == least[..=kept]
}

fn bare(version: &str) -> &str {
    version.strip_prefix('v').unwrap_or(version)
}

/// Parses the numbers of a release, and counts how many of the three are given. `None` for a pre-release and
/// for text that is no version.
fn release(version: &str) -> Option<([u64; 3], usize)> {
    let release = bare(version).split('+').next()?;
    let mut numbers = [0; 3];
    let mut given = 0;
    for part in release.split('.') {
        *numbers.get_mut(given)? = part.parse().ok()?;
        given += 1;
    }
    Some((numbers, given))
}

#[cfg(test)]
mod tests {
    use super::will_do;

    #[test]
    fn a_version_is_the_same_text_or_within_a_range() {
        let cases: &[(&str, &[&str], &[&str])] = &[
            ("1.2.0", &["1.2.0", "v1.2.0"], &["1.2", "1.2.1", ""]),
            ("v1.2.0", &["1.2.0", "v1.2.0"], &["1.2"]),
            ("1", &["1", "v1"], &["1.0.0", "1.2"]),
            ("canary", &["canary"], &["1"]),
            (
                "^1.2",
                &["1.2", "1.2.0", "v1.9.3", "1.10", "1.2.0+build.7"],
                &["1.1.9", "2.0", "1.3.0-rc.1", "canary", "1.2.3.4", ""],
            ),
            ("^0.2.1", &["0.2.1", "0.2.9"], &["0.2.0", "0.3.0", "1.0"]),
            ("^0.0.3", &["0.0.3"], &["0.0.4"]),
            ("^0", &["0.1", "0.0.4"], &["1.0"]),
        ];
        for (wanted, take, leave) in cases {
            for version in *take {
                assert!(will_do(version, wanted), "{version:?} for {wanted:?}");
            }
            for version in *leave {
                assert!(!will_do(version, wanted), "{version:?} for {wanted:?}");
            }
        }
    }
}
