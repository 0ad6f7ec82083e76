//! Ansible's modules for Consul, from the collection `community.general`.

use spine_tests::{compat, namespace};

use crate::place::{MANAGEMENT, Place, get};

const SECRET: &str = "bbbbbbbb-0000-4000-8000-000000000002";

#[test]
fn a_second_run_of_a_playbook_changes_nothing() {
    let requirements = compat::client_folder("ansible").join("requirements.txt");
    let environment = compat::python_environment("ansible", &requirements);
    namespace::sealed("ansible::a_second_run_of_a_playbook_changes_nothing", || {
        let place = Place::new();
        let _server = place.governed_server("");
        place.copy("ansible", "playbook.yml");
        let line = format!("--diff -e management={MANAGEMENT} -e secret={SECRET} playbook.yml");
        let run = || compat::output(&mut place.command(environment.join("bin/ansible-playbook"), &line));
        let first = run();
        assert!(first.contains(" changed=8 "), "{first}");
        assert_eq!(get(&format!("acl/token/self?token={SECRET}"))["Roles"][0]["Name"], "shop");
        let checks = get(&format!("health/checks/shop?token={MANAGEMENT}"));
        assert_eq!(checks[0]["CheckID"], "shop-alive");
        let second = run();
        assert!(second.contains(" changed=0 "), "{second}");
    });
}
