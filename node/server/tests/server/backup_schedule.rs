//! Backups that a server writes on a schedule.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "backups are the user's files; a test that can't go on fails"
)]

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use spine_fixtures::wait::{until, until_true};
use spine_replica::World;
use spine_server::{
    backup,
    config::{BackupTo, Config, Mode, Options, OrOff},
    server::Server,
};

/// Time limit for a condition.
const PATIENCE: Duration = Duration::from_secs(30);

async fn start(data: &Path, backups: &Path) -> Server {
    let options = Options {
        name: Some("n1".into()),
        http_addr: Some("127.0.0.1:0".parse().unwrap()),
        grpc_addr: Some(OrOff::Off),
        data_dir: Some(data.to_owned()),
        backup_to: Some(BackupTo::Directory(backups.to_owned())),
        backup_keep: Some(1),
        ..Options::default()
    };
    let config = Config::resolve(Mode::Dev, options, None).unwrap();
    Server::start(config, World::real()).await.unwrap()
}

fn files(directory: &Path) -> BTreeSet<String> {
    let files = fs::read_dir(directory).into_iter().flatten();
    files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
}

#[tokio::test]
async fn a_leader_goes_on_from_the_newest_backup_and_removes_its_oldest() {
    let place = tempfile::tempdir().unwrap();
    let (data, backups) = (place.path().join("data"), place.path().join("backups"));
    let server = start(&data, &backups).await;
    let cluster = server.registry().status().cluster_id;
    let is_whole = |file: &String| Path::new(file).extension() == Some("snapshot".as_ref());
    let first = until(PATIENCE, async || files(&backups).into_iter().find(is_whole)).await;
    let first = first.expect("a backup is written");
    let file = fs::File::open(backups.join(&first)).unwrap();
    let loaded = backup::read(file, &mut |_| {}).unwrap();
    assert_eq!(*loaded.head.cluster, *cluster);
    server.stop().await.unwrap();

    // No backup is due.
    let server = start(&data, &backups).await;
    let http = server.locations().http.unwrap();
    let age = "\nspine_backup_age_seconds ";
    let has_age = async || crate::server::ask(http, "GET /metrics").await.contains(age);
    until_true("the age is reported", PATIENCE, has_age).await;
    assert_eq!(files(&backups), BTreeSet::from([first.clone()]));
    server.stop().await.unwrap();

    let old = format!("spine-{cluster}.00000000000000000001.2001-01-01T00-00-00Z.snapshot");
    fs::rename(backups.join(&first), backups.join(&old)).unwrap();
    let (unfinished, of_other) = (format!("{old}.part"), old.replace(&*cluster, "another"));
    for file in [&*unfinished, &of_other, "notes.txt"] {
        fs::write(backups.join(file), "").unwrap();
    }
    let server = start(&data, &backups).await;
    until_true("the oldest is removed", PATIENCE, async || !files(&backups).contains(&old)).await;
    let mut left = files(&backups);
    assert!(left.remove(&of_other) && left.remove("notes.txt"));
    assert_eq!(left.len(), 1, "{left:?}");
    assert!(left.iter().all(is_whole), "{left:?}");
    server.stop().await.unwrap();
}
