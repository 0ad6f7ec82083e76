//! Finds the cluster and the credential as `kubectl` does: in kubeconfig files, or in a pod's service account.

use std::{
    env, io,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use serde_json::Value;
use spine_file::limits::DOCUMENT_BYTES_MAX;

use super::plugin::Plugin;
use crate::{Error, Result, objects::or_default};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Source of the address and the credential of a Kubernetes cluster.
#[derive(Clone, Debug)]
pub enum Location {
    /// Kubeconfig files. The first one that has an entry decides.
    Files {
        /// Files that exist.
        paths: Vec<PathBuf>,
        /// Name of the context. `None`: the current one.
        context: Option<String>,
    },
    /// Service account of the pod in which the sync runs.
    Pod {
        /// URL of the API server.
        server: String,
    },
}

/// Cluster and user of one context. Their paths don't depend on the kubeconfig's directory any more.
pub(super) struct Access {
    pub(super) cluster: Cluster,
    pub(super) user: User,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Cluster {
    pub(super) server: String,
    pub(super) certificate_authority: Option<PathBuf>,
    pub(super) certificate_authority_data: Option<String>,
    pub(super) insecure_skip_tls_verify: bool,
    pub(super) tls_server_name: Option<String>,
    pub(super) proxy_url: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) extensions: Vec<Extension>,
}

/// Settings of a cluster for another program.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Extension {
    pub(super) name: String,
    pub(super) extension: Value,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct User {
    pub(super) client_certificate: Option<PathBuf>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key: Option<PathBuf>,
    pub(super) client_key_data: Option<String>,
    pub(super) token: Option<String>,
    #[serde(rename = "tokenFile")]
    pub(super) token_file: Option<PathBuf>,
    pub(super) exec: Option<Plugin>,
    username: Option<Value>,
    auth_provider: Option<Value>,
    #[serde(rename = "as")]
    impersonated: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Kubeconfig {
    #[serde(deserialize_with = "or_default")]
    current_context: String,
    #[serde(deserialize_with = "or_default")]
    clusters: Vec<Named<Cluster>>,
    #[serde(deserialize_with = "or_default")]
    users: Vec<Named<User>>,
    #[serde(deserialize_with = "or_default")]
    contexts: Vec<Named<Context>>,
}

#[derive(Deserialize)]
struct Named<T> {
    name: String,
    #[serde(alias = "cluster", alias = "user", alias = "context")]
    entry: Option<T>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: String,
    user: String,
}

impl Location {
    /// Takes the first of: the given file, the files in `KUBECONFIG`, the pod's service account, `~/.kube/config`.
    pub fn find(file: Option<PathBuf>, context: Option<String>) -> Result<Self> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let candidates: Vec<PathBuf> = if let Some(file) = file {
            vec![file]
        } else if let Some(list) = variable("KUBECONFIG") {
            env::split_paths(&list).collect()
        } else if let Some(server) = server_of_pod().filter(|_| context.is_none()) {
            return Ok(Self::Pod { server });
        } else {
            variable("HOME").map(|home| Path::new(&home).join(".kube/config")).into_iter().collect()
        };
        let paths: Vec<_> = candidates.iter().filter(|path| path.exists()).cloned().collect();
        if paths.is_empty() {
            let tried: Vec<_> = candidates.iter().map(|path| path.display().to_string()).collect();
            return Err(Error::Config(format!(
                "no kubeconfig at {}; name one with --kubeconfig, or run the sync in a pod",
                tried.join(" or ")
            )));
        }
        Ok(Self::Files { paths, context })
    }

    /// Names the current context, so that a later `kubectl config use-context` doesn't move a running sync.
    pub(super) fn pinned(self) -> Result<Self> {
        let Self::Files { paths, context: None } = self else { return Ok(self) };
        let context = Kubeconfig::merged(&paths)?.current_context;
        Ok(Self::Files { paths, context: Some(context) })
    }

    /// Reads the files again, since credentials in them get replaced.
    pub(super) fn load(&self) -> Result<Access> {
        match self {
            Self::Files { paths, context } => {
                Kubeconfig::merged(paths)?.access(context.as_deref().unwrap_or_default())
            }
            Self::Pod { server } => {
                let file = |name| Some(Path::new(SERVICE_ACCOUNT).join(name));
                let server = server.clone();
                Ok(Access {
                    cluster: Cluster { server, certificate_authority: file("ca.crt"), ..Cluster::default() },
                    user: User { token_file: file("token"), ..User::default() },
                })
            }
        }
    }
}

fn server_of_pod() -> Option<String> {
    let (host, port) = (env::var("KUBERNETES_SERVICE_HOST").ok()?, env::var("KUBERNETES_SERVICE_PORT").ok()?);
    Some(if host.contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    })
}

impl Kubeconfig {
    fn merged(paths: &[PathBuf]) -> Result<Self> {
        let mut all = Self::default();
        for path in paths {
            let Self { current_context, clusters, users, contexts } = Self::read(path)?;
            if all.current_context.is_empty() {
                all.current_context = current_context;
            }
            all.clusters.extend(clusters);
            all.users.extend(users);
            all.contexts.extend(contexts);
        }
        Ok(all)
    }

    fn read(path: &Path) -> Result<Self> {
        let text =
            spine_file::read_text(path, DOCUMENT_BYTES_MAX).map_err(|error| unreadable(path, &error))?;
        // The parser's message may quote a credential.
        let mut config: Self = serde_saphyr::from_str::<Option<Self>>(&text)
            .map_err(|error| {
                let line = error.location().map_or_default(|at| format!(" in line {}", at.line()));
                let path = path.display();
                Error::Config(format!(
                    "{path} is no valid kubeconfig{line}; check it with `kubectl config view`"
                ))
            })?
            .unwrap_or_default();
        let directory = path.parent().unwrap_or(path);
        let clusters = config.clusters.iter_mut().filter_map(|named| named.entry.as_mut());
        let mut files: Vec<_> = clusters.map(|cluster| &mut cluster.certificate_authority).collect();
        for user in config.users.iter_mut().filter_map(|named| named.entry.as_mut()) {
            files.extend([&mut user.client_certificate, &mut user.client_key, &mut user.token_file]);
            if let Some(plugin) = &mut user.exec {
                plugin.locate_in(directory);
            }
        }
        for file in files {
            *file = file.take().filter(|file| !file.as_os_str().is_empty()).map(|file| directory.join(file));
        }
        Ok(config)
    }

    fn access(&self, name: &str) -> Result<Access> {
        let context = find(&self.contexts, name).ok_or_else(|| {
            let known: Vec<_> = self.contexts.iter().map(|named| named.name.as_str()).collect();
            let wanted =
                if name.is_empty() { "current context".to_owned() } else { format!("context {name:?}") };
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            Error::Config(format!("the kubeconfig has no {wanted}; give --kube-context (it has: {known})"))
        })?;
        let missing = |kind, entry| {
            Error::Config(format!("the kubeconfig has no {kind} {entry:?} for the context {name:?}"))
        };
        let cluster =
            find(&self.clusters, &context.cluster).ok_or_else(|| missing("cluster", &context.cluster))?;
        let user = find(&self.users, &context.user).or_else(|| context.user.is_empty().then(User::default));
        let user = user.ok_or_else(|| missing("user", &context.user))?;
        let unsupported = [
            ("auth-provider", &user.auth_provider),
            ("username", &user.username),
            ("as", &user.impersonated),
        ];
        if let Some((field, _)) =
            unsupported.iter().find(|(_, value)| value.as_ref().is_some_and(|value| value != ""))
        {
            return Err(Error::Config(format!(
                "`{field}` in a kubeconfig is not supported; give the user {:?} a token, a certificate or `exec`",
                context.user
            )));
        }
        Ok(Access { cluster, user })
    }
}

fn find<T: Clone + Default>(entries: &[Named<T>], name: &str) -> Option<T> {
    entries.iter().find(|named| named.name == name).map(|named| named.entry.clone().unwrap_or_default())
}

pub(super) fn unreadable(path: &Path, error: &io::Error) -> Error {
    Error::Config(format!("can't read {}: {error}", path.display()))
}
