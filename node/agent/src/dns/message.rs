//! The little that the agent reads and writes of a DNS message.

/// Largest UDP message. DNS messages over TCP have the same limit.
pub(super) const MESSAGE_BYTES_MAX: usize = 65_535;
/// Bytes of a message's header. A shorter message is none.
pub(super) const HEADER_BYTES: usize = 12;
/// Response code for a question that can't be answered now.
pub(super) const SERVFAIL: u8 = 2;
/// Response code for a name that doesn't exist.
pub(super) const NXDOMAIN: u8 = 3;
/// Response code of a server that doesn't answer such questions.
pub(super) const REFUSED: u8 = 5;

/// End of the question's name, type and class. `None` if they aren't whole.
pub(super) fn question_end(message: &[u8]) -> Option<usize> {
    let mut at = HEADER_BYTES;
    loop {
        let label = usize::from(*message.get(at)?);
        at += 1 + label;
        match label {
            0 => return (at + 4 <= message.len()).then_some(at + 4),
            1..=63 => {}
            _ => return None,
        }
    }
}

/// Part of a message by which an equal question is recognized: its flags, the name without regard to case,
/// type and class, and the size and flags that the client's EDNS record gives. The id, cookies and the like
/// differ each time.
pub(super) fn recognizable(message: &[u8]) -> Option<Box<[u8]>> {
    const EDNS: [u8; 3] = [0, 0, 41];
    /// Name, type, size and flags of the record, before its options.
    const EDNS_BYTES: usize = 9;
    let end = question_end(message)?;
    let mut key = message[2..end].to_vec();
    let (name, _) = key[HEADER_BYTES - 2..].split_at_mut(end - HEADER_BYTES - 4);
    name.make_ascii_lowercase();
    if message[end..].starts_with(&EDNS) {
        key.extend(message[end..].iter().take(EDNS_BYTES));
    }
    Some(key.into())
}

/// True if a server couldn't look the name up. An authoritative SERVFAIL is its answer about a link without a copy.
pub(super) fn is_failure(response: &[u8]) -> bool {
    code(response) == SERVFAIL && response.get(2).is_none_or(|flags| flags & 0x04 == 0)
}

/// Response code of a message.
pub(super) fn code(response: &[u8]) -> u8 {
    if response.len() >= HEADER_BYTES { response[3] & 0x0f } else { SERVFAIL }
}

/// Labels of the name in a message's question.
pub(super) fn labels(question: &[u8]) -> Vec<&[u8]> {
    let mut labels = Vec::new();
    let mut rest = question.get(HEADER_BYTES..).unwrap_or_default();
    while let Some((&length @ 1.., after)) = rest.split_first()
        && let Some((label, after)) = after.split_at_checked(length.into())
    {
        labels.push(label);
        rest = after;
    }
    labels
}

/// True if the name in a question is this domain, or below it.
pub(super) fn is_in_domain(question: &[u8], domain: &str) -> bool {
    let mut labels = labels(question);
    let mut wanted = domain.split('.').filter(|label| !label.is_empty()).rev();
    wanted.all(|wanted| labels.pop().is_some_and(|label| label.eq_ignore_ascii_case(wanted.as_bytes())))
}

/// Kept response as the response to an equal question: with its id, and the name as the question writes it.
pub(super) fn answering(question: &[u8], mut response: Vec<u8>) -> Vec<u8> {
    for part in [0..2, HEADER_BYTES..question_end(question).unwrap_or(HEADER_BYTES)] {
        if let Some(own) = response.get_mut(part.clone()) {
            own.copy_from_slice(&question[part]);
        }
    }
    response
}

/// Response that no server can be reached: the question with the code SERVFAIL.
pub(super) fn failure(question: &[u8]) -> Vec<u8> {
    let mut response = question.to_vec();
    response[2] |= 0x80;
    response[3] = (response[3] & 0xf0) | SERVFAIL;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(id: u8, name: &str, size: u8, cookie: u8) -> Vec<u8> {
        let mut message = vec![0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
        for label in name.split('.') {
            message.push(label.len().try_into().unwrap());
            message.extend(label.as_bytes());
        }
        message.extend([0, 0, 1, 0, 1]);
        message.extend([0, 0, 41, size, 0, 0, 0, 0, 0, 0, 5, 0, 10, 0, 1, cookie]);
        message
    }

    #[test]
    fn a_question_is_recognized_despite_its_cookie_and_its_spelling() {
        let (first, again) = (question(1, "web", 4, 1), question(9, "WeB", 4, 2));
        assert_eq!(recognizable(&first), recognizable(&again));
        assert_eq!(answering(&again, first.clone()), question(9, "WeB", 4, 1));
        for other in [question(9, "wet", 4, 1), question(9, "web", 2, 1)] {
            assert_ne!(recognizable(&first), recognizable(&other));
        }
        let failure = failure(&again);
        assert_eq!((failure[1], failure[2] & 0x80, code(&failure)), (9, 0x80, SERVFAIL));
    }

    #[test]
    fn a_domain_is_compared_by_whole_labels_and_no_cut_message_panics() {
        let asked = question(1, "web.service.Consul", 4, 1);
        let found =
            ["consul", "consul.", "service.consul", "sul", "example.com"].map(|it| is_in_domain(&asked, it));
        assert_eq!(found, [true, true, true, false, false]);
        for length in HEADER_BYTES..asked.len() {
            let cut = &asked[..length];
            assert_eq!(answering(cut, asked.clone()), asked);
            assert!(!is_in_domain(cut, "example.com"));
        }
    }
}
