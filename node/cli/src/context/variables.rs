//! `spine context env`: the settings of a context as variables of Spine's, Consul's and etcd's programs.

use std::{collections::BTreeMap, path::PathBuf};

use spine_client::Context;

use crate::{Format, Streams, exit::Failure, print};

/// Name of a variable, and its value if the context has one.
type Variable = (&'static str, Option<String>);

/// Prints commands for a shell. They unset what the context doesn't have, so that no setting of another
/// cluster stays.
pub(super) fn print(context: &Context, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
    // With it, the current context can't add settings of another cluster.
    let own = [("SPINE_CONTEXT", text(Some(context.file().to_owned()))), ("SPINE_TOKEN", None)];
    let all = own.into_iter().chain(of_spine(context)).chain(of_consul(context)).chain(of_etcdctl(context));
    let (mut set, mut unset) = (Vec::new(), Vec::new());
    for (name, value) in all {
        match value {
            Some(value) => set.push((name, value)),
            None => unset.push(name),
        }
    }
    if format != Format::Table {
        return Ok(print::data(streams, format, &BTreeMap::from_iter(set))?);
    }
    // The semicolons keep the commands apart in an `eval` without quotes.
    writeln!(streams.out, "unset {};", unset.join(" "))?;
    for (name, value) in set {
        writeln!(streams.out, "export {name}='{}';", value.replace('\'', r"'\''"))?;
    }
    Ok(())
}

pub(super) fn of_spine(context: &Context) -> [Variable; 9] {
    let tls = context.tls_files();
    [
        ("SPINE_ADDR", Some(context.addresses().to_owned())),
        ("SPINE_URL", context.urls().map(str::to_owned)),
        ("SPINE_ETCD_URL", context.etcd_urls().map(str::to_owned)),
        ("SPINE_TOKEN_FILE", text(context.token_file())),
        ("SPINE_CA_FILE", text(tls.ca)),
        ("SPINE_CLIENT_CERT", text(tls.certificate)),
        ("SPINE_CLIENT_KEY", text(tls.key)),
        ("SPINE_TLS_SERVER_NAME", tls.server_name),
        ("SPINE_AUTHORITY", text(context.signing_key())),
    ]
}

fn of_consul(context: &Context) -> [Variable; 8] {
    let tls = context.tls_files();
    let first = |list: &str| list.split(',').next().map(|address| address.trim().to_owned());
    let variables = [
        ("CONSUL_HTTP_ADDR", context.urls().and_then(first)),
        ("CONSUL_GRPC_ADDR", first(context.addresses())),
        ("CONSUL_HTTP_TOKEN", None),
        ("CONSUL_HTTP_TOKEN_FILE", text(context.token_file())),
        ("CONSUL_CACERT", text(tls.ca)),
        ("CONSUL_CLIENT_CERT", text(tls.certificate)),
        ("CONSUL_CLIENT_KEY", text(tls.key)),
        ("CONSUL_TLS_SERVER_NAME", tls.server_name),
    ];
    // Without an address, consul would send the credential to its default one.
    variables.map(|(name, value)| (name, value.filter(|_| context.urls().is_some())))
}

/// etcdctl has no variable for a token.
fn of_etcdctl(context: &Context) -> [Variable; 4] {
    let tls = context.tls_files();
    let variables = [
        ("ETCDCTL_ENDPOINTS", context.etcd_urls().map(str::to_owned)),
        ("ETCDCTL_CACERT", text(tls.ca)),
        ("ETCDCTL_CERT", text(tls.certificate)),
        ("ETCDCTL_KEY", text(tls.key)),
    ];
    variables.map(|(name, value)| (name, value.filter(|_| context.etcd_urls().is_some())))
}

fn text(path: Option<PathBuf>) -> Option<String> {
    path.map(|path| path.display().to_string())
}
