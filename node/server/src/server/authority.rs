//! Accepts Go clients that send a malformed `:authority`.
//!
//! etcdctl 3.4 sends a whole URL in that header, and clientv3 3.5.0 a list of endpoints. The library of
//! HTTP/2 would reset such a call. No method needs the header, so the one byte that names it in a
//! connection's first call is changed to name `user-agent`. Both names have ten letters, so the header tables
//! of both sides keep the same sizes (RFC 7541, section 4.1). Later calls refer to that entry of the table.

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Type of a frame with headers, and its flags without padding and priority.
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 4;
/// First bytes of a header that is added to the table, with these names.
const AUTHORITY: u8 = 0x40 | 1;
const USER_AGENT: u8 = 0x40 | 0x3a;
/// Number of a connection's first bytes among which the header is looked for.
const SEARCHED_BYTES: usize = 512;

/// Filter for the bytes that a connection receives.
#[derive(Default)]
pub(super) struct AuthorityFilter {
    beginning: Vec<u8>,
}

impl AuthorityFilter {
    pub(super) fn apply(&mut self, received: &mut [u8]) {
        let before = self.beginning.len();
        if before < SEARCHED_BYTES {
            self.beginning.extend(received.iter().take(SEARCHED_BYTES - before));
            if let Some(position) = find(&self.beginning).and_then(|position| position.checked_sub(before)) {
                received[position] = USER_AGENT;
            }
        }
    }
}

/// Position of the header, if the first call begins as those of gRPC for Go do: method, scheme, path,
/// authority.
fn find(beginning: &[u8]) -> Option<usize> {
    let mut rest = beginning.strip_prefix(PREFACE)?;
    loop {
        let (&[a, b, c, kind, flags, ..], payload) = rest.split_first_chunk::<9>()?;
        if kind != HEADERS {
            rest = payload.get(u32::from_be_bytes([0, a, b, c]) as usize..)?;
            continue;
        }
        let (END_HEADERS, [0x83, 0x86 | 0x87, 0x44 | 0x45, length, path @ ..]) = (flags, payload) else {
            return None;
        };
        // The highest bit says how the path is encoded. The greatest length would continue in the next byte.
        let after = path.get(usize::from(length & 0x7f)..).filter(|_| length & 0x7f != 0x7f)?;
        return (after.first() == Some(&AUTHORITY)).then_some(beginning.len() - after.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_changes_however_the_bytes_arrive() {
        let settings = [0, 0, 1, 4, 0, 0, 0, 0, 0, AUTHORITY];
        let call = |name| {
            [0, 0, 9, HEADERS, END_HEADERS, 0, 0, 0, 1, 0x83, 0x86, 0x45, 2, b'/', b'A', name, 1, b'A']
        };
        for piece in 1..60 {
            let (mut bytes, mut filter) =
                ([PREFACE, &settings, &call(AUTHORITY)].concat(), AuthorityFilter::default());
            bytes.chunks_mut(piece).for_each(|received| filter.apply(received));
            assert_eq!(bytes, [PREFACE, &settings, &call(USER_AGENT)].concat());
        }
        assert_eq!(find(&[PREFACE, &call(0x5f)].concat()), None);
    }
}
