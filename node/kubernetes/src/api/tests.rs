use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    task::JoinHandle,
};

use super::*;
use crate::objects::Node;

/// Answers one request with each response. Its result has the heads of the requests.
#[expect(clippy::disallowed_methods, reason = "the client under test uses real sockets")]
async fn server(responses: Vec<(u16, String)>) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serving = tokio::spawn(async move {
        let mut heads = Vec::new();
        for (status, body) in responses {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while !head.ends_with("\r\n\r\n") {
                stream.read_line(&mut head).await.unwrap();
            }
            heads.push(head);
            let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        heads
    });
    (url, serving)
}

fn kubeconfig(server: &str, user: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: c\npreferences: {{}}\n\
         clusters:\n- name: k\n  cluster:\n    server: {server}\n\
         contexts:\n- context: {{cluster: k, user: u}}\n  name: c\nusers:\n- name: u\n  user: {user}\n"
    )
}

fn api(directory: &Path, files: &[&str]) -> Result<Api> {
    let paths = (0..files.len()).map(|number| directory.join(number.to_string())).collect::<Vec<_>>();
    paths.iter().zip(files).for_each(|(path, text)| fs::write(path, text).unwrap());
    Api::new(Location::Files { paths, context: None })
}

fn page(names: &[&str], next: &str) -> (u16, String) {
    let items: Vec<_> = names.iter().map(|name| json!({ "metadata": { "name": name } })).collect();
    let metadata = json!({ "resourceVersion": "7", "continue": next });
    (200, json!({ "kind": "NodeList", "metadata": metadata, "items": items }).to_string())
}

async fn list(responses: Vec<(u16, String)>) -> Result<usize> {
    let directory = tempfile::tempdir().unwrap();
    let api = api(directory.path(), &[&kubeconfig(&server(responses).await.0, "{}")])?;
    Ok(api.list::<Node>().await?.objects.len())
}

#[tokio::test]
async fn only_a_whole_list_is_a_list() {
    assert_eq!(list(vec![page(&["a"], "x"), page(&[], "y"), page(&["b"], "")]).await, Ok(2));
    let cut = page(&["a", "b"], "").1[..40].to_owned();
    let other_kind = page(&[], "").1.replace("NodeList", "Status");
    let ends = [
        (200, "{}"),
        (200, ""),
        (200, "<html>"),
        (200, &cut),
        (200, &other_kind),
        (204, ""),
        (302, ""),
        (403, "{}"),
        (410, ""),
        (500, ""),
    ];
    for (status, body) in ends {
        assert!(list(vec![page(&["a"], "x"), (status, body.to_owned())]).await.is_err(), "{status} {body}");
    }
    assert!(list(vec![page(&["a"], "x"), page(&["a"], "x")]).await.is_err());
}

#[tokio::test]
async fn a_watch_continues_after_its_last_event_and_reports_an_expiry() {
    let event = |kind, version| json!({ "type": kind, "object": { "metadata": { "name": "a", "resourceVersion": version } } });
    let events = format!(
        "{}\n{}\n{}\n{{\"type\":\"DEL",
        event("ADDED", "8"),
        event("DELETED", "9"),
        event("BOOKMARK", "12")
    );
    let gone = json!({ "type": "ERROR", "object": { "kind": "Status", "code": 410 } });
    let (url, requests) = server(vec![(200, events), (200, format!("{gone}\n"))]).await;
    let directory = tempfile::tempdir().unwrap();
    let api = api(directory.path(), &[&kubeconfig(&format!("{url}/prefix/"), "{token: t}")]).unwrap();
    let (mut watch, mut puts) = (api.watch::<Node>("7".into()).await.unwrap(), Vec::new());
    while let Some(changes) = watch.next::<Node>().await.unwrap() {
        puts.extend(changes.iter().map(|change| matches!(change, Change::Put(_))));
    }
    assert_eq!(puts, [true, false]);
    let mut watch = api.watch::<Node>(watch.version).await.unwrap();
    assert_eq!(watch.next::<Node>().await.err(), Some(Error::Expired));
    let head = &requests.await.unwrap()[1];
    assert!(head.starts_with("GET /prefix/api/v1/nodes?") && head.contains("resourceVersion=12 "), "{head}");
}

#[tokio::test]
async fn credentials_come_from_where_kubectl_takes_them() {
    let directory = tempfile::tempdir().unwrap();
    let (plugin, file) = (directory.path().join("plugin"), directory.path().join("token"));
    let script = "#!/bin/sh\ncase $KUBERNETES_EXEC_INFO in *ExecCredential*) echo '{\"status\":{\"token\":\"'$1$B'\"}}';; esac";
    fs::write(&plugin, script).unwrap();
    fs::set_permissions(&plugin, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&file, "of-file\n").unwrap();
    let exec =
        "{exec: {command: ./plugin, args: [a], env: [{name: B, value: b}], interactiveMode: IfAvailable}}";
    for (user, token) in [("{token: inline}", "inline"), ("{tokenFile: token}", "of-file"), (exec, "ab")] {
        let (url, requests) = server(vec![page(&[], "")]).await;
        // The first file that has an entry decides.
        let files = [
            "",
            "users: null\r\n",
            &format!("\u{feff}{}", kubeconfig(&url, user)),
            &kubeconfig("wrong", "{}"),
        ];
        api(directory.path(), &files).unwrap().list::<Node>().await.unwrap();
        assert!(requests.await.unwrap()[0].contains(&format!("Bearer {token}\r\n")), "{user}");
    }

    let (url, requests) = server(vec![(401, String::new()), page(&[], "")]).await;
    let api = api(directory.path(), &[&kubeconfig(&url, "{tokenFile: token}")]).unwrap();
    assert!(matches!(api.list::<Node>().await, Err(Error::Forbidden(_))));
    fs::write(&file, "renewed").unwrap();
    api.list::<Node>().await.unwrap();
    assert!(requests.await.unwrap()[1].contains("Bearer renewed\r\n"));
}

#[tokio::test]
async fn a_kubeconfig_that_cannot_be_used_says_why_and_quotes_no_credential() {
    let with = |user| kubeconfig("http://127.0.0.1:1", user);
    for (text, expected) in [
        (with("{token: [hunter2}"), "is no valid kubeconfig in line 14"),
        (with("{auth-provider: {name: gcp}}"), "`auth-provider` in a kubeconfig is not supported"),
        (with("{client-certificate-data: hunter2}"), "isn't PEM in base64"),
        (with("{exec: {command: 'false'}}"), "credential plugin false failed"),
        (with("{tokenFile: missing}"), "can't read"),
        (with("{}").replace("current-context: c", ""), "no current context; give --kube-context (it has: c)"),
        (with("{}").replace("- name: u", "- name: v"), "has no user \"u\""),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let error =
            async { api(directory.path(), &[&text])?.cluster_uid().await }.await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_response_is_bounded() {
    use crate::limits::RESPONSE_BYTES_MAX;
    let mut buffer = vec![0; RESPONSE_BYTES_MAX];
    assert!(append(&mut buffer, b"x", "/").unwrap_err().to_string().ends_with("over 256 MiB"));
}
