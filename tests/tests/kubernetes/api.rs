//! A client of the Kubernetes API with every right.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader},
    sync::mpsc::{self, Receiver},
    thread,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use reqwest::{
    Certificate, Identity, Method,
    blocking::{Client, RequestBuilder},
};
use serde_json::Value;
use spine_tests::{compat::yaml, http};

use crate::{SOON, cluster::Cluster};

pub(crate) struct Api {
    client: Client,
    url: String,
}

/// Events of a watch, which is never resumed.
pub(crate) struct Watch(Receiver<Value>);

impl Api {
    /// Client of the API server on one node.
    pub(crate) fn new(cluster: &Cluster, node: usize) -> Self {
        let first = &cluster.nodes[0];
        let config = yaml(&fs::read_to_string(first.file("super-admin.conf")).unwrap());
        let user = &config[0]["users"][0]["user"];
        let identity = ["client-certificate-data", "client-key-data"]
            .map(|field| STANDARD.decode(user[field].as_str().unwrap()).unwrap());
        let ca = Certificate::from_pem(&fs::read(first.file("pki/ca.crt")).unwrap()).unwrap();
        let client = http::builder().identity(Identity::from_pem(&identity.concat()).unwrap());
        let client = client.tls_certs_only([ca]).timeout(None).build().unwrap();
        Self { client, url: format!("https://{}:6443", cluster.nodes[node].address) }
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.url))
    }

    pub(crate) fn get(&self, path: &str) -> Value {
        serde_json::from_str(&send(self.request(Method::GET, path)).unwrap()).unwrap()
    }

    pub(crate) fn create(&self, path: &str, object: &Value) {
        send(self.request(Method::POST, path).json(object)).unwrap();
    }

    /// Changes the given fields of an object.
    pub(crate) fn patch(&self, path: &str, fields: &Value) -> Result<(), String> {
        let request =
            self.request(Method::PATCH, path).header("content-type", "application/merge-patch+json");
        // A large object takes long to write as JSON.
        let request = request.header("accept", "application/vnd.kubernetes.protobuf");
        send(request.body(fields.to_string())).map(drop)
    }

    /// Watches one object of a list, from the change after `version` on.
    pub(crate) fn watch(&self, list: &str, name: &str, version: &str) -> Watch {
        let path = format!("{list}?watch=1&fieldSelector=metadata.name={name}&resourceVersion={version}");
        let response = self.request(Method::GET, &path).send().unwrap().error_for_status().unwrap();
        let (sender, events) = mpsc::channel();
        thread::spawn(move || {
            let mut lines = BufReader::new(response).lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(serde_json::from_str(&line).unwrap()).ok())
        });
        Watch(events)
    }

    /// Values of a metric by their labels.
    pub(crate) fn metric(&self, name: &str) -> BTreeMap<String, u64> {
        let page = send(self.request(Method::GET, "/metrics")).unwrap();
        let series =
            page.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{')?.split_once("} "));
        series.map(|(labels, value)| (labels.to_owned(), value.parse().unwrap())).collect()
    }
}

impl Watch {
    /// Object in the next event, which must be a change.
    pub(crate) fn next_change(&self) -> Value {
        let mut event = self.0.recv_timeout(SOON).expect("the watch is open, and gets the next change");
        assert_eq!(event["type"], "MODIFIED", "{event}");
        event["object"].take()
    }
}

fn send(request: RequestBuilder) -> Result<String, String> {
    let response = request.timeout(SOON).send().map_err(|error| format!("{error:?}"))?;
    let status = response.status();
    let text = response.text().map_err(|error| format!("{error:?}"))?;
    if status.is_success() { Ok(text) } else { Err(format!("{status}: {text}")) }
}
