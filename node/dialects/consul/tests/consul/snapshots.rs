//! Snapshot files within Consul's archive.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use axum::body::Body;
use bytes::Bytes;
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use sha2::{Digest, Sha256};
use spine_core::{Command, Dialect, NodeName, limits::STATE_QUOTA_MIN};
use spine_fixtures::consul::settings;
use spine_registry::{Context, Registry, limits, local::Local, memory::MemoryLimit, snapshot_file};
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

struct Server(Arc<Local>);

impl Server {
    fn start() -> Self {
        Self(Arc::new(Local::new(NodeName::parse("n1").unwrap())))
    }

    async fn apply(&self, command: Command) {
        self.0.propose(&Context::new(Dialect::Internal), command).await.unwrap().result.unwrap();
    }

    async fn send(&self, method: &str, path: &str, body: &[u8]) -> (StatusCode, Bytes) {
        let request = Request::builder().method(method).uri(path).body(Body::from(body.to_vec())).unwrap();
        let response = spine_consul::router(self.0.clone(), settings()).oneshot(request).await.unwrap();
        (response.status(), response.into_body().collect().await.unwrap().to_bytes())
    }

    async fn ok(&self, method: &str, path: &str, body: &[u8]) -> Bytes {
        let (status, body) = self.send(method, path, body).await;
        assert_eq!(status, StatusCode::OK, "{path}: {body:?}");
        body
    }

    async fn save(&self) -> Bytes {
        self.ok("GET", "/v1/snapshot", b"").await
    }

    /// Writes 10 MB, and leaves no old versions.
    async fn fill(&self, byte: u8) {
        for key in 10..30 {
            self.ok("PUT", &format!("/v1/kv/{key}"), &vec![byte; 500_000]).await;
            self.compact().await;
        }
    }

    async fn compact(&self) {
        let compact = Command::Compact(self.0.hub().newest().revision());
        // It is refused if there is nothing to remove.
        let _ = self.0.propose(&Context::new(Dialect::Internal), compact).await;
    }

    /// Server whose 10 MB differ from those of the returned file.
    async fn overwritten() -> (Self, Bytes) {
        let server = Self::start();
        server.fill(1).await;
        let file = server.save().await;
        server.fill(2).await;
        (server, file)
    }

    async fn is_restored(&self) -> bool {
        self.ok("GET", "/v1/kv/29?raw", b"").await[0] == 1
    }
}

/// Name and content of each file in an archive.
type Files = Vec<(String, Vec<u8>)>;

fn unpacked(archive: &[u8]) -> Files {
    let mut tar = tar::Archive::new(GzDecoder::new(archive));
    let read = |file: io::Result<tar::Entry<'_, _>>| {
        let (mut file, mut content) = (file.unwrap(), Vec::new());
        file.read_to_end(&mut content).unwrap();
        (file.path().unwrap().display().to_string(), content)
    };
    tar.entries().unwrap().map(read).collect()
}

fn header(name: &str, size: u64) -> tar::Header {
    let mut header = tar::Header::new_ustar();
    header.set_path(name).unwrap();
    header.set_size(size);
    header.set_cksum();
    header
}

fn tarred(files: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, content) in files {
        tar.append(&header(name, content.len() as u64), &content[..]).unwrap();
    }
    tar.into_inner().unwrap()
}

fn gzipped(content: &[u8]) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(content).unwrap();
    gzip.finish().unwrap()
}

/// Beginning of an archive whose state claims a size.
fn claiming(files: &Files, size: u64) -> Vec<u8> {
    let tar = tarred(&files[..1]);
    gzipped(&[&tar[..tar.len() - 1_024], header("state.bin", size).as_bytes()].concat())
}

/// Plain form of an archive. In `state.bin` an index precedes its parts, and a mark and a length each of them.
fn plain(files: &Files) -> Vec<u8> {
    let (mut records, mut plain) = (&files[1].1[20..], Vec::new());
    while let Some(([_, _, length @ ..], rest)) = records.split_first_chunk::<6>() {
        let (part, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        plain.extend(part);
        records = rest;
    }
    plain
}

fn refusal(file: &[u8]) -> String {
    snapshot_file::read(file, &mut |_| {}).err().expect("the file is refused").to_string()
}

#[tokio::test]
async fn an_archive_is_sent_and_both_forms_are_restored() {
    let server = Server::start();
    let value = b"0123456789".repeat(20_000);
    server.ok("PUT", "/v1/kv/a", &value).await;
    let archive = server.save().await;
    let files = unpacked(&archive);
    let plain = Bytes::from(plain(&files));
    assert!(plain.starts_with(b"SPINESNP"));
    let names: Vec<_> = files.iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["meta.json", "state.bin", "SHA256SUMS"]);
    let sum = |at: usize| format!("{}  {}\n", hex::encode(Sha256::digest(&files[at].1)), files[at].0);
    assert_eq!(files[2].1, (sum(0) + &sum(1)).as_bytes());
    let meta: serde_json::Value = serde_json::from_slice(&files[0].1).unwrap();
    let mut progress = 0;
    let loaded = snapshot_file::read(&archive[..], &mut |bytes| progress = bytes).unwrap();
    assert_eq!((&meta["Size"], &meta["Index"]), (&files[1].1.len().into(), &loaded.header.index.0.into()));
    assert_eq!(loaded.totals.file_bytes, archive.len() as u64);
    assert!((1..=loaded.totals.file_bytes).contains(&progress), "{progress}");

    for file in [plain, archive, gzipped(&tarred(&files)).into()] {
        server.ok("PUT", "/v1/kv/a", b"later").await;
        server.ok("PUT", "/v1/snapshot", &file).await;
        assert_eq!(server.ok("GET", "/v1/kv/a?raw", b"").await, value);
    }
}

#[tokio::test]
async fn a_damaged_archive_is_refused() {
    let archive = Server::start().save().await;
    for length in 2..archive.len() {
        let error = refusal(&archive[..length]);
        assert!(error.contains(&format!("cut off after {length} bytes")), "{length}: {error}");
    }
    let digest = |file: &[u8]| snapshot_file::read(file, &mut |_| {}).map(|loaded| loaded.totals.sha256);
    let right = digest(&archive).unwrap();
    for at in 0..archive.len() {
        let mut damaged = archive.to_vec();
        damaged[at] ^= 0x40;
        // gzip has a few bits without a meaning.
        assert!(digest(&damaged).ok().is_none_or(|digest| digest == right), "byte {at}");
    }
    assert!(refusal(&[&archive[..], b"x"].concat()).contains("data after its end"));

    let changed = |change: fn(&mut Files)| {
        let mut files = unpacked(&archive);
        change(&mut files);
        refusal(&gzipped(&tarred(&files)))
    };
    assert!(changed(|files| files[0].1.push(b' ')).contains("checksum in SHA256SUMS"));
    assert!(changed(|files| files[1].1.truncate(40)).contains("lacks a part"));
    assert!(changed(|files| files.truncate(2)).contains("lacks a part"));
    assert!(changed(|files| files.swap(1, 2)).contains("other files"));
    assert!(changed(|files| files.push(files[0].clone())).contains("data after its end"));
}

#[tokio::test]
async fn other_compressed_files_are_named() {
    let of_consul = [("meta.json".to_owned(), br#"{"Version":1,"ID":"2-14-1","Index":14}"#.to_vec())];
    assert!(refusal(&gzipped(&tarred(&of_consul))).contains("`spine mirror`"));
    let plain = plain(&unpacked(&Server::start().save().await));
    let of_etcd = [0, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0xed, 0xda, 0x0c, 0xed];
    assert!(refusal(&of_etcd).contains("snapshot file of etcd"));
    for file in [&plain[..], &of_etcd] {
        assert!(refusal(&gzipped(file)).contains("unpack it first"));
    }
    for other in [&b"notes about something else"[..], b"short"] {
        assert_eq!(refusal(&gzipped(other)), "this is no snapshot file of Spine");
    }
}

#[tokio::test]
async fn an_archive_that_unpacks_to_too_much_is_refused() {
    let server = Server::start();
    let files = unpacked(&server.save().await);
    assert!(refusal(&claiming(&files, limits::ARCHIVE_STATE_BYTES_MAX)).contains("damaged"));
    assert!(refusal(&claiming(&files, limits::ARCHIVE_STATE_BYTES_MAX + 1)).contains("unpacks to"));

    server.apply(Command::QuotaSet(STATE_QUOTA_MIN)).await;
    let limit = spine_consul::limits::RESTORED_FILE_QUOTAS * STATE_QUOTA_MIN;
    let (status, why) = server.send("PUT", "/v1/snapshot", &claiming(&files, limit + 1)).await;
    let expected = format!("the archive unpacks to {} bytes, and at most {limit} are accepted", limit + 1);
    assert_eq!((status, why), (StatusCode::BAD_REQUEST, expected.into()));

    let filler = vec![0; limits::ARCHIVE_EXTRA_BYTES_MAX + 1];
    for at in [0, 2] {
        let mut files = files.clone();
        files[at].1.clone_from(&filler);
        assert!(refusal(&gzipped(&tarred(&files))).contains("longer than any can be"));
    }
    assert!(refusal(&gzipped(&[tarred(&files), filler].concat())).contains("longer than any can be"));
}

#[tokio::test(start_paused = true)]
async fn a_restore_waits_for_the_removal_of_history_but_not_for_ever_and_outlives_its_client() {
    let (server, file) = Server::overwritten().await;
    server.0.hub().memory().set_limit(MemoryLimit(16 << 20));
    let restoring = server.send("PUT", "/v1/snapshot", &file);
    assert!(timeout(limits::RESTORE_HISTORY_WAIT_MAX / 2, restoring).await.is_err());
    assert!(server.0.hub().newest().memory().history < 6 << 20);
    assert_eq!(server.send("PUT", "/v1/snapshot", b"").await.0, StatusCode::TOO_MANY_REQUESTS);
    // The clock is paused, so this takes no time.
    sleep(5 * limits::RESTORE_HISTORY_WAIT_MAX).await;
    assert!(server.is_restored().await);
}

#[tokio::test(start_paused = true)]
async fn a_restore_waits_for_a_checkpoint_that_keeps_replaced_values_but_not_for_ever() {
    let server = Server::start();
    let file = server.save().await;
    server.fill(1).await;
    let (hub, began) = (server.0.hub(), Instant::now());
    hub.memory().set_limit(MemoryLimit(128 << 20));
    let _held = hub.memory().keep(&hub.newest());
    // The change log has the last values as well, until others push them out.
    for byte in 2..10 {
        server.fill(byte).await;
    }
    server.ok("PUT", "/v1/snapshot", &file).await;
    assert!(began.elapsed() >= limits::RESTORE_OLD_STATES_WAIT_MAX);
}

#[tokio::test]
async fn a_full_disk_refuses_a_restore_before_any_change() {
    struct Full;
    impl spine_registry::spool::SpoolFile for Full {
        fn append(&mut self, _: &[u8]) -> io::Result<()> {
            Err(io::ErrorKind::StorageFull.into())
        }

        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            Ok(0)
        }
    }
    let server = Server::start();
    let file = server.save().await;
    server.ok("PUT", "/v1/kv/a", b"later").await;
    server.0.hub().spools().keep_in(Box::new(|| Box::new(Full)));
    let (status, why) = server.send("PUT", "/v1/snapshot", &file).await;
    assert!(String::from_utf8_lossy(&why).contains("make room on its disk"), "{status} {why:?}");
    server.ok("GET", "/v1/kv/a", b"").await;
}

#[tokio::test]
async fn a_snapshot_whose_reader_is_evicted_ends_with_an_error() {
    let server = Server::start();
    server.ok("PUT", "/v1/kv/a", &vec![1; 500_000]).await;
    let request = Request::builder().uri("/v1/snapshot").body(Body::empty()).unwrap();
    let mut body =
        spine_consul::router(server.0.clone(), settings()).oneshot(request).await.unwrap().into_body();
    body.frame().await.unwrap().unwrap();
    server.0.hub().memory().evict_readers();
    assert!(body.collect().await.is_err());
}
