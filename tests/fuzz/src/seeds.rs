//! Samples in the repository's documents and golden scripts.

use std::{
    fs,
    path::{Path, PathBuf},
};

use spine_core::codec;

/// Contents of the files in a folder of the repository whose names have this end, in the order of the names.
pub(crate) fn files(folder: &str, end: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder);
    let mut paths: Vec<PathBuf> = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.is_file() && path.to_string_lossy().ends_with(end));
    paths.sort();
    assert!(!paths.is_empty());
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// The same for text files, as one text.
pub(crate) fn text(folder: &str, end: &str) -> String {
    String::from_utf8(files(folder, end).concat()).unwrap()
}

/// Blocks of code in a language, from the pages in a folder whose names have this end.
pub(crate) fn code_blocks(language: &str, folder: &str, page: &str) -> Vec<Vec<u8>> {
    let text = text(folder, page);
    let blocks = text.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    blocks.map(Vec::from).collect()
}

/// Golden entries and rows of one script.
pub(crate) struct GoldenBytes {
    pub(crate) entries: Vec<Vec<u8>>,
    /// Rows, in the groups in which the script shows them.
    pub(crate) rows: Vec<Vec<Vec<u8>>>,
}

/// Bytes in each script of the core's codec.
pub(crate) fn golden_bytes() -> Vec<GoldenBytes> {
    let of_script = |script: Vec<u8>| {
        let decode = |line| hex::decode(line).unwrap_or_default();
        let lines: Vec<_> = script.split(|byte| *byte == b'\n').map(decode).collect();
        let is_entry = |line: &Vec<u8>| codec::decode_entry(line).is_ok();
        let groups = lines.split(|line| line.is_empty() || is_entry(line));
        GoldenBytes {
            entries: lines.iter().filter(|line| is_entry(line)).cloned().collect(),
            // A single line is a header.
            rows: groups.filter(|group| group.len() > 1).map(<[_]>::to_vec).collect(),
        }
    };
    files("node/core/tests/scripts/codec", "").into_iter().map(of_script).collect()
}
