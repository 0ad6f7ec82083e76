//! Recovery files. The input is a file.

use std::{fs::File, io::Write, os::fd::AsRawFd, path::Path};

use rustix::fs::{MemfdFlags, memfd_create};
use spine_grant::SigningKey;
use spine_identity::RecoveryFile;

pub(crate) fn run(input: &[u8]) -> bool {
    let Some(file) = read(input) else { return false };
    // A file that replaces this one must open the same backups.
    let successor = read(RecoveryFile::create(Some(&file), None).text("").as_bytes()).unwrap();
    assert!(file.key().is_none_or(|key| successor.has(&key)));
    assert_eq!(successor.seal_keys(&[]), file.seal_keys(&[]));
    assert!(file.root().is_none_or(|root| successor.has_replaced_root(&root.to_bytes())));
    true
}

fn read(content: &[u8]) -> Option<RecoveryFile> {
    let mut file = File::from(memfd_create("recovery", MemfdFlags::CLOEXEC).unwrap());
    file.write_all(content).unwrap();
    RecoveryFile::read(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd()))).ok()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let first = RecoveryFile::create(None, Some(SigningKey::generate()));
    let second = RecoveryFile::create(Some(&first), None);
    [first.text("a"), second.text("b").replace('\n', "\r\n")].map(Vec::from).into()
}
