//! Spring Cloud Consul: an application that reads its configuration, registers itself and finds others.

use serde_json::json;
use spine_tests::{compat, http, namespace};

use crate::place::{PATIENCE, Place, await_value, get, put};

#[test]
fn an_application_is_configured_registered_and_finds_others() {
    let folder = compat::client_folder("spring");
    let libraries = compat::java_class_path("spring", &folder);
    namespace::sealed("spring::an_application_is_configured_registered_and_finds_others", || {
        let place = Place::new();
        let _server = place.server("--governance open");
        put("kv/config/shop/greeting", "hello");
        place.copy("spring", "application.properties");
        let class_path = format!(".:{}", libraries.display());
        compat::must(place.command("javac", "-d . -cp").arg(&class_path).arg(folder.join("Main.java")));
        let mut java = place.command("java", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp");
        let mut application =
            place.serve(java.args([&class_path, "checks.Main"]), "http://127.0.0.1:8080/stock");
        let ask = |path: &str| {
            let answer = http::get(&format!("http://127.0.0.1:8080/{path}"));
            answer.and_then(|answer| answer.text().ok()).unwrap_or_default()
        };
        assert_eq!(ask("greeting"), "hello");
        await_value(&json!(8080), || get("health/service/shop?passing")[0]["Service"]["Port"].clone());

        put("kv/config/shop/greeting", "again");
        await_value(&"again", || ask("greeting"));
        let stock = r#"{"Name":"stock","Address":"127.0.0.2","Port":81,"Check":{"TTL":"1h"}}"#;
        put("agent/service/register", stock);
        await_value(&"[]", || ask("stock"));
        put("agent/check/pass/service:stock", "");
        await_value(&r#"["http://127.0.0.2:81"]"#, || ask("stock"));

        application.stop(PATIENCE).expect("a child process");
        assert_eq!(get("catalog/service/shop"), json!([]));
    });
}
