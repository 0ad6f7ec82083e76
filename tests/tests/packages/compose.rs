//! The three servers of the compose file.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::{
    containers::{Container, Network, await_cluster},
    image::Image,
    old_release, repository, sealed, strings, text, yaml,
};

const SERVERS: [&str; 3] = ["spine-1", "spine-2", "spine-3"];

/// Services of the compose file in a folder `deploy`.
fn services(deploy: &Path) -> Value {
    yaml(&fs::read_to_string(deploy.join("container/compose.yaml")).unwrap())[0]["services"].take()
}

/// Name and mount point of each volume of a service.
fn volumes(service: &Value) -> Vec<(String, String)> {
    let split = |volume: String| {
        let parts: Vec<_> = volume.split(':').collect();
        (parts[0].to_owned(), parts[1].to_owned())
    };
    strings(&service["volumes"]).into_iter().map(split).collect()
}

/// Runs the service `prepare` twice, as two runs of `docker compose up` do. Returns the volume `founding`.
fn prepare(image: &Image, network: &Network, service: &Value) -> PathBuf {
    let container = Container::new(image, network, "prepare");
    let [founding, recovery] = ["founding", "recovery"].map(|name| {
        let (_, inside) = volumes(service).into_iter().find(|(volume, _)| volume == name).unwrap();
        container.add_volume(&inside)
    });
    container.make_read_only();
    let secrets = [(); 2].map(|()| {
        container.spine(&strings(&service["command"]).join(" ")).unwrap();
        fs::read(founding.join("founding-secret")).unwrap()
    });
    assert_eq!(secrets[0], secrets[1]);
    assert_eq!(fs::read_dir(&founding).unwrap().count(), 1, "the servers see only the founding secret");
    assert!(recovery.join("spine-recovery.txt").exists());
    founding
}

/// Creates the servers with their volumes.
fn create(place: &Path, services: &Value) -> (Network, [Container; 3]) {
    let names: Vec<_> = services.as_object().unwrap().keys().cloned().collect();
    let (image, network) = (Image::build(place), Network::new(place, &names));
    let founding = prepare(&image, &network, &services["prepare"]);
    let servers = SERVERS.map(|name| {
        let service = &services[name];
        assert_eq!(service["depends_on"]["prepare"]["condition"], "service_completed_successfully");
        let container = Container::new(&image, &network, text(&service["hostname"]));
        for (volume, inside) in volumes(service) {
            container.add_volume(&inside);
            if volume != name {
                assert_eq!(volume, "founding");
                container.mount_read_only(&founding, &inside);
            }
        }
        container.make_read_only();
        container
    });
    (network, servers)
}

/// Starts servers, and waits until their health checks pass.
fn up(services: &Value, servers: &mut [Container]) {
    for server in servers.iter_mut() {
        let service = &services[&server.host];
        server.arguments = strings(&service["command"]);
        server.variables = serde_json::from_value(service["environment"].clone()).unwrap();
        server.start();
    }
    for server in servers {
        let check = strings(&services[&server.host]["healthcheck"]["test"]);
        server.await_ready(|server| server.exec().args(&check[1..]).output().unwrap().status.success());
    }
}

#[test]
fn on_empty_volumes_the_servers_found_a_secure_cluster_and_keep_its_data() {
    sealed("compose::on_empty_volumes_the_servers_found_a_secure_cluster_and_keep_its_data", |place| {
        let services = services(&repository().join("deploy"));
        let (_network, mut servers) = create(place, &services);
        up(&services, &mut servers);
        await_cluster(&servers);
        servers[0].await_spine("kv put color blue");
        assert!(servers[1].await_spine("invite host").contains("spine1-"));

        servers.iter_mut().for_each(Container::stop);
        up(&services, &mut servers);
        servers[0].lose_data();
        up(&services, &mut servers[..1]);
        await_cluster(&servers);
        for server in &servers {
            assert_eq!(server.await_spine("kv get color").trim(), "blue");
            server.assert_secure("localhost");
        }
    });
}

#[test]
fn the_volumes_of_release_0_4_keep_their_mode_and_ports() {
    let old_binary = old_release::binary();
    sealed("compose::the_volumes_of_release_0_4_keep_their_mode_and_ports", |place| {
        let (old, new) = (services(&old_release::deploy(place)), services(&repository().join("deploy")));
        for (name, list) in SERVERS.iter().flat_map(|name| [(name, "ports"), (name, "volumes")]) {
            let kept = strings(&new[name][list]);
            assert!(strings(&old[name][list]).iter().all(|item| kept.contains(item)), "{name}: {list}");
        }
        let (_network, mut servers) = create(place, &new);
        for server in &servers {
            server.downgrade(&old_binary);
        }
        up(&old, &mut servers);
        servers[0].await_spine("kv put color blue");

        servers.iter_mut().for_each(Container::upgrade);
        up(&new, &mut servers);
        await_cluster(&servers);
        for server in &servers {
            assert_eq!(server.await_spine("kv get color").trim(), "blue");
            server.assert_open();
        }
    });
}
