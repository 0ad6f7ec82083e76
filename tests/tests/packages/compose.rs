//! The three servers of the compose file.

use std::fs;

use serde_json::Value;
use spine_tests::wait;

use crate::{
    SOON,
    containers::{Container, Network, await_cluster},
    image::Image,
    is_listed, items, repository, sealed, strings, text, yaml,
};

/// The container's side of a published port or of a volume.
fn inner_side(mapping: &Value) -> &str {
    text(mapping).rsplit(':').next().unwrap()
}

fn create(image: &Image, network: &Network, service: &Value) -> Container {
    let mut container = Container::new(image, network, text(&service["hostname"]));
    container.arguments = strings(&service["command"]);
    container.variables = serde_json::from_value(service["environment"].clone()).unwrap();
    for volume in items(&service["volumes"]) {
        container.add_volume(inner_side(volume));
    }
    container.make_read_only();
    container
}

fn is_healthy(container: &Container, service: &Value) -> bool {
    let check = strings(&service["healthcheck"]["test"]);
    container.exec().args(&check[1..]).output().unwrap().status.success()
}

#[test]
fn the_servers_form_a_cluster_and_keep_its_data() {
    sealed("compose::the_servers_form_a_cluster_and_keep_its_data", |place| {
        let file = yaml(&fs::read_to_string(repository().join("deploy/container/compose.yaml")).unwrap());
        let (names, services): (Vec<_>, Vec<_>) =
            file[0]["services"].as_object().unwrap().clone().into_iter().unzip();
        assert_eq!(services.len(), 3);
        let (image, network) = (Image::build(place), Network::new(place, &names));
        let mut servers: Vec<_> = services.iter().map(|service| create(&image, &network, service)).collect();

        servers.iter_mut().for_each(Container::start);
        for (server, service) in servers.iter_mut().zip(&services) {
            server.await_ready(|server| is_healthy(server, service));
        }
        await_cluster(&servers);
        servers[0].await_spine("service register photo");

        servers.iter_mut().for_each(Container::stop);
        servers.iter_mut().for_each(Container::start);
        for (server, service) in servers.iter().zip(&services) {
            let published = format!("{}:{}", server.address, inner_side(&service["ports"][0]));
            wait::until_true("the service is still listed", SOON, || is_listed(&published, "photo"));
        }
    });
}
