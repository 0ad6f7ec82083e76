//! The page of the cluster, on three servers.

use std::time::Duration;

use spine_tests::{
    cluster::{Cluster, SERVERS},
    wait,
};

#[test]
fn a_follower_hands_leadership_to_the_chosen_server() {
    let place = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(place.path());
    let leader = cluster.leader();
    let (asked, chosen) = ((leader + 1) % SERVERS, (leader + 2) % SERVERS);
    let server = format!("http://{}", cluster.http(asked));
    let form = format!("/ui/dc1/cluster/transfer/{}", cluster.name(chosen));
    let browser = spine_tests::http::builder().build().unwrap();
    wait::until_true("the page offers the transfer", Duration::from_secs(30), || {
        browser.get(format!("{server}/ui/dc1/cluster")).send().unwrap().text().unwrap().contains(&form)
    });

    let answer = browser.post(format!("{server}{form}")).send().unwrap();
    assert_eq!(answer.url().path(), "/ui/dc1/cluster");
    assert_eq!(cluster.leader(), chosen);
}
