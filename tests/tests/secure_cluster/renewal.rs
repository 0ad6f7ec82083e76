//! Certificates that renew, and a host that returns by itself.

use std::{
    collections::BTreeSet,
    env, fs,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, SystemTime},
};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use spine_tests::{http, namespace, wait};

use crate::{
    setup::PATIENT,
    site::{HOST, LAPTOP, SERVERS, Site, WITHIN},
};

const RENEWALS: usize = 10;
const SHORT_LIVED: &str = "--certificate-lifetime 10s";

#[test]
fn certificates_renew_ten_times_under_load_without_a_failed_request() {
    namespace::sealed("renewal::certificates_renew_ten_times_under_load_without_a_failed_request", || {
        let seconds = env::var("SPINE_CERTIFICATE_SECONDS").map_or(10, |text| text.parse().unwrap());
        let mut site = Site::with_servers("all", &format!("--certificate-lifetime {seconds}s"));
        let grant = site.grant("--write key:load/");
        let invitation = site.invite(LAPTOP, "host", "");
        site.start_agent(&format!("--join {invitation}"));

        let machines = [HOST, "n1", "n2", "n3"];
        let mut seen = machines.map(|_| BTreeSet::new());
        let (is_over, mut commands) = (AtomicBool::new(false), 0);
        let requests: usize = thread::scope(|scope| {
            let (grant, is_over) = (&grant, &is_over);
            let writers = [1, 2].map(|number| scope.spawn(move || write_until(is_over, number, grant)));
            let end_writers = scopeguard::guard((), |()| is_over.store(true, Relaxed));
            wait::until_true("all have renewed", Duration::from_secs(seconds * 10) + WITHIN, || {
                // Each command makes a new handshake: the laptop itself, and the agent for the host.
                site.must(LAPTOP, "spine kv put load/laptop x");
                site.must(HOST, &format!("spine kv put load/host x --token {grant}"));
                commands += 2;
                for (machine, seen) in machines.iter().zip(&mut seen) {
                    assert!(!has_expired(&site, machine), "{machine}");
                    seen.insert(fs::read(site.identity_file(machine, "certificate.pem")).unwrap());
                }
                seen.iter().all(|seen| seen.len() > RENEWALS)
            });
            drop(end_writers);
            writers.into_iter().map(|writer| writer.join().unwrap()).sum()
        });
        let renewals = seen.map(|seen| seen.len() - 1);
        eprintln!("certificates of {seconds} s were renewed {renewals:?} times on {machines:?}");
        eprintln!("{requests} requests and {commands} commands succeeded, and none failed");
        assert!(requests > RENEWALS * 10);
        site.assert_no_plain_text();
    });
}

/// Writes through the agent without a pause. Returns the number of writes, which must all succeed.
fn write_until(is_over: &AtomicBool, key: u8, grant: &str) -> usize {
    let url = format!("http://127.0.0.1:8500/v1/kv/load/{key}?token={grant}");
    let mut count = 0;
    while !is_over.load(Relaxed) {
        let answer = http::put(&url, "x").expect("the agent answers");
        assert!(answer.status().is_success(), "{:?}", answer.text());
        count += 1;
    }
    count
}

fn has_expired(site: &Site, machine: &str) -> bool {
    let certificate = CertificateDer::from_pem_file(site.identity_file(machine, "certificate.pem")).unwrap();
    spine_identity::x509::expiry(&[certificate]).unwrap() < SystemTime::now()
}

#[test]
fn a_host_returns_after_its_certificate_has_expired_and_after_a_rotation_of_the_ca() {
    let test = "renewal::a_host_returns_after_its_certificate_has_expired_and_after_a_rotation_of_the_ca";
    namespace::sealed(test, || {
        let mut site = Site::with_servers("writes", SHORT_LIVED);
        let invitation = site.invite(LAPTOP, "host", "");
        site.start_agent(&format!("--join {invitation}"));
        let grant = site.grant("--write key:back");
        let is_back = |site: &mut Site| {
            wait::until_true("the host has a valid certificate", WITHIN, || !has_expired(site, HOST));
            site.must(HOST, &format!("curl -f -X PUT -d x localhost:8500/v1/kv/back?token={grant}"));
            site.until_printed(HOST, "spine kv get back", "x");
            site.stop(HOST);
        };
        is_back(&mut site);

        wait::until_true("its certificate has expired", WITHIN, || has_expired(&site, HOST));
        site.start_agent("");
        is_back(&mut site);

        // The first invitation is used, and the second one names a CA that the host hasn't heard of.
        for is_new in [false, true] {
            let ca = rotate(&mut site);
            let invitation = if is_new { site.invite(LAPTOP, "host", "") } else { invitation.clone() };
            site.start_agent(&format!("--join {invitation}"));
            wait::until_true("the host trusts only the new CA", WITHIN, || trusted(&site, HOST) == ca);
            is_back(&mut site);
        }
        site.assert_no_plain_text();
    });
}

/// Rotates the CA, and returns the new one once no server trusts the old one.
fn rotate(site: &mut Site) -> String {
    let old = trusted(site, "n1");
    site.must(LAPTOP, "spine tls rotate");
    wait::until_true("the rotation is over", WITHIN, || {
        SERVERS.iter().all(|server| !trusted(site, server).contains(&old))
    });
    trusted(site, "n1")
}

fn trusted(site: &Site, machine: &str) -> String {
    fs::read_to_string(site.identity_file(machine, "ca.pem")).unwrap()
}

#[test]
fn a_host_returns_after_a_restore_of_a_backup_from_before_it_joined() {
    namespace::sealed("renewal::a_host_returns_after_a_restore_of_a_backup_from_before_it_joined", || {
        let mut site = Site::with_servers("writes", "");
        let grant = site.grant("--write service:checkout");
        site.must("n1", "spine snapshot save old.snapshot");
        let invitation = site.invite(LAPTOP, "host", "");
        site.start_agent(&format!("--join {invitation} --lease 6s"));
        let register = format!("localhost:8500/v1/agent/service/register?token={grant}");
        site.must(HOST, &format!(r#"curl -f -X PUT {register} -d '{{"Name": "checkout"}}'"#));

        for server in SERVERS {
            site.stop(server);
            site.must(server, "rm -r /var/lib/spine");
        }
        site.until_logged(HOST, "reason=\"no server answers\"");
        site.must("n1", "spine snapshot restore old.snapshot --data-dir /var/lib/spine");
        site.must("n1", "mv spine-recovery.txt kept");
        let said = site.ends_with(2, "n1", "spine init");
        assert!(said.contains("name the recovery file of that cluster"), "{said}");
        site.start("n1", &format!("spine init --founding-secret-file kept {PATIENT}"));
        site.until_logged("n1", "· ready");
        site.add_servers("");

        site.until_printed(LAPTOP, "spine service list checkout", "passing");
        assert!(site.log(HOST).contains("the identity of this host is renewed"));
        site.until_printed(HOST, "curl -f localhost:8500/readyz", "ready");
        site.assert_no_plain_text();
    });
}
