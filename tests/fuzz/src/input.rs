//! Inputs with several parts. A separator divides them, because a length would be wrong after most mutations.

const SEPARATOR: &[u8] = b"\n%%\n";

/// Parts of an input. There is at least one.
pub(crate) fn parts(input: &[u8]) -> Vec<&[u8]> {
    let mut start = 0;
    let ends = memchr::memmem::find_iter(input, SEPARATOR).chain([input.len()]);
    ends.map(|end| &input[std::mem::replace(&mut start, end + SEPARATOR.len())..end]).collect()
}

/// Input with these parts.
pub(crate) fn joined(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let parts: Vec<_> = parts.into_iter().map(|part| part.as_ref().to_vec()).collect();
    parts.join(SEPARATOR)
}

/// Input for a file of blocks: a part for each block, without the zeros at its end. Otherwise nearly all
/// mutations would hit unused bytes.
pub(crate) fn packed(file: &[u8], block_bytes: usize) -> Vec<u8> {
    let used = |block: &[u8]| block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    joined(file.chunks(block_bytes).map(|block| &block[..used(block)]))
}

/// File of a [`packed`] input, with at most 64 of its parts.
pub(crate) fn unpacked(input: &[u8], block_bytes: usize) -> Vec<u8> {
    let mut file = Vec::new();
    for part in parts(input).into_iter().take(64) {
        let end = file.len() + part.len().max(1).next_multiple_of(block_bytes);
        file.extend_from_slice(part);
        file.resize(end, 0);
    }
    file
}
