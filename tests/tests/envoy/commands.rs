//! Wrong use of the commands.

use crate::mesh::Mesh;

#[test]
fn wrong_commands_say_what_is_wrong() {
    let (mesh, _server) = Mesh::secured();
    mesh.register("web", "web", 80);
    mesh.spine("gateway --listen 8080 --route /=web --store-only").unwrap();
    let cases = [
        ("connect envoy --sidecar-for web --envoy-binary missing", "install Envoy"),
        ("connect envoy --sidecar-for nobody --bootstrap", "nobody"),
        ("connect envoy --sidecar-for web --upstream api", "such as api=9001"),
        ("connect envoy --proxy-id web --metrics-port 1 --bootstrap", "add --admin-bind"),
        ("gateway --listen 8081 --bootstrap", "no listener on port 8081"),
        ("gateway --listen 8080 --authz identity", "--route"),
        ("gateway --listen 8080 --route /=web,rate=0", "above 0"),
        ("gateway --listen 8080 --route /=web --route /=api --store-only", "two routes"),
        (
            "gateway --listen 8080 --route /=web --jwt-issuer id --jwt-audience a --jwks ca.pem --store-only",
            "JSON document",
        ),
    ];
    for (line, expected) in cases {
        let error = mesh.spine(line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
    assert!(!mesh.spine("service list").unwrap().contains("sidecar"));
}
