//! JWTs, with keys that openssl makes.

use spine_tests::compat;

use crate::{servers::Servers, tools::command};

#[test]
fn each_kind_of_key_signs_tokens() {
    let directory = tempfile::tempdir().unwrap();
    for (method, generate) in [
        ("RS256", "genrsa -traditional"),
        ("PS512", "genpkey -algorithm RSA"),
        ("ES384", "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384"),
        ("EdDSA", "genpkey -algorithm ED25519"),
    ] {
        let key = directory.path().join(method).display().to_string();
        compat::must(&mut command(&format!("openssl {generate} -out {key}")));
        let servers =
            Servers::one_with(&[&format!("--etcd-auth-token=jwt,priv-key={key},sign-method={method}")]);
        servers.etcdctl().enable_auth();
        let app = servers.etcdctl().with("--user=app:secret");
        app.prints("put app/a 1", "OK");
        app.fails("put other 1", "permission denied");
    }
}
