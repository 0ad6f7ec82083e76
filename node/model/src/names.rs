//! Names of fields: their comparison, and their form in messages.

/// Length of a short token: 16 bytes in hexadecimal.
pub const TOKEN_BYTES_MIN: usize = 32;
/// Least similarity, from 0 to 1, of a name that is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.8;

/// Compares two names without case and underscores: clients send `ServiceID`, `serviceid` or `service_id`.
pub fn is_same(one: &str, other: &str) -> bool {
    let (mut one, mut other) = (one.as_bytes(), other.as_bytes());
    loop {
        (one, other) = match (one, other) {
            ([b'_', one @ ..], other) | (one, [b'_', other @ ..]) => (one, other),
            ([a, one @ ..], [b, other @ ..]) if a.eq_ignore_ascii_case(b) => (one, other),
            _ => return one.is_empty() && other.is_empty(),
        };
    }
}

/// Name without case and underscores.
pub fn folded(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

/// Name as files write it: `tls_server_name` for `TLSServerName`.
pub fn snake_case(name: &str) -> String {
    let letters: Vec<char> = name.chars().collect();
    let mut snake = String::new();
    for (at, letter) in letters.iter().enumerate() {
        let ends_acronym = |before: char| {
            before.is_ascii_uppercase() && letters.get(at + 1).is_some_and(char::is_ascii_lowercase)
        };
        let before = letters[..at].last().copied();
        if letter.is_ascii_uppercase() && before.is_some_and(|it| it.is_ascii_lowercase() || ends_acronym(it))
        {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

/// Key for a message. A misplaced quote can turn a value into a key, so anything unlike a key is hidden.
pub fn shown(key: &str) -> &str {
    let is_word = |word: &str| {
        word.len() < TOKEN_BYTES_MIN
            && word.chars().all(|c| c.is_ascii_alphanumeric())
            && word.chars().filter(char::is_ascii_digit).count() <= 1
    };
    if key.split(['_', '-']).all(is_word) { key } else { "..." }
}

/// Known key with the fewest differences. `None` if the key is too long to be a misspelling.
pub fn nearest<'a>(key: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if key.len() > 2 * TOKEN_BYTES_MIN {
        return None;
    }
    known.into_iter().min_by_key(|name| distance(key, name))
}

/// Number of letters to insert, delete, replace or swap with a neighbour to turn one key into the other.
pub fn distance(one: &str, other: &str) -> usize {
    strsim::osa_distance(&folded(one), &folded(other))
}

/// Known name that was probably meant. `None` if none is similar.
pub(crate) fn meant<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let name = folded(name);
    let similarities = known.iter().map(|known| (strsim::jaro_winkler(&folded(known), &name), *known));
    let (similarity, meant) = similarities.max_by(|one, other| one.0.total_cmp(&other.0))?;
    (similarity >= SIMILARITY_MIN).then_some(meant)
}
