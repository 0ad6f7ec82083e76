//! Connection of a command to its cluster. Each setting comes from its flag, or else from its variable, or
//! else from the context.

mod member;
mod options;
mod ports;

use std::{ffi::OsString, path::PathBuf, time::Duration};

use spine_client::{Builder, Client, Context, Error, TlsFiles, read_token_file};

pub(crate) use self::{member::MemberClient, options::HEADING};
use crate::{
    Streams, context,
    exit::{Failure, is_starting, tls_error},
    known_servers::{self, KnownServers},
    login::ContextLogin,
};

/// Default address of the native API on this machine.
pub(crate) const ADDR_DEFAULT: &str = "127.0.0.1:8502";
/// Longest search for a server that answers. It is enough to pass over two hung ones.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two questions to a server that is starting.
const START_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options for the connection to a cluster.
#[derive(Clone, Debug)]
pub struct Connection {
    pub(crate) addr: String,
    /// Credential. At most one of it and `token_file` is set.
    token: Option<String>,
    /// Its error waits for the first call, like that of the context.
    token_file: Result<Option<PathBuf>, Error>,
    pub(crate) tls: TlsFiles,
    pub(crate) timeout: Duration,
    stale: bool,
    /// Context in use. Its error waits for the first call, because some commands need no server.
    context: Result<Option<Box<Context>>, Error>,
    /// Sentences about variables that aren't used. They are printed when a server is needed.
    notes: Vec<String>,
    /// Error for each write, if the user may have meant a development server instead of the current context.
    pub(crate) write_refusal: Option<String>,
}

impl Connection {
    /// The same connection with another credential.
    pub(crate) fn with_token(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), token_file: Ok(None), ..self }
    }

    /// The same connection without a credential, as for a login. That changes nothing which others use.
    pub(crate) fn anonymous(self) -> Self {
        Self { token: None, token_file: Ok(None), write_refusal: None, ..self }
    }

    /// Login of the context, if the credential comes from there.
    pub(crate) fn context_login(&self) -> Option<ContextLogin> {
        let context = self.context().ok()??;
        let is_its_token =
            self.token.is_none() && self.token_file.as_ref().is_ok_and(|file| *file == context.token_file());
        ContextLogin::of(context).filter(|_| is_its_token)
    }

    /// The same connection without `--stale`.
    pub(crate) fn consistent(self) -> Self {
        Self { stale: false, ..self }
    }

    /// Returns true if the addresses are all those of a context.
    pub(crate) fn has_addresses_of_context(&self) -> bool {
        self.context().ok().flatten().is_some_and(|context| context.addresses() == self.addr)
    }

    /// Reads the credential, for a program other than the client.
    pub(crate) fn credential(&self) -> Result<Option<String>, Error> {
        let in_file = self.token_file.clone()?.as_deref().map(read_token_file).transpose()?;
        Ok(self.token.clone().or(in_file))
    }

    /// Creates a client for the given servers. If none of them can be reached, it uses other known servers of
    /// their cluster.
    pub(crate) async fn client(&self, streams: &mut Streams<'_>) -> Result<Client, Failure> {
        self.client_for_node(None, streams).await
    }

    /// The same for a command that may write to a node. An empty name means the recipient's own, so no server
    /// can stand in for an agent then.
    pub(crate) async fn client_for_node(
        &self,
        node: Option<&str>,
        streams: &mut Streams<'_>,
    ) -> Result<Client, Failure> {
        let addresses = self.native_addresses(streams).await?;
        let mut client = self.client_for(&addresses)?;
        if let Some(directory) = streams.known {
            let known = KnownServers::new(
                directory,
                &addresses,
                self.tls.ca.is_some() || self.tls.certificate.is_some(),
            );
            if known_servers::can_connect(&client).await {
                known.learn(&client).await;
            } else if let Some(others) =
                known.others_for(&client).filter(|_| !node.is_some_and(|it| known.needs_agent(it)))
            {
                let line = format!("can't reach {addresses}; using other servers of the cluster: {others}");
                writeln!(streams.err, "note: {line}")?;
                client = self.client_for(&others)?;
            }
        }
        let is_old = context::is_old(self);
        if client.servers().len() > 1 || is_old.is_some() {
            // A write that a hung server has accepted can't be repeated at another, but this read can. The
            // client stays with the server that answers it. If none does, the command's own call says why.
            let status = client.within(SEARCH_TIMEOUT.min(self.timeout)).members.server_status().await;
            // An unknown CA may be that of a restore.
            let needs_renewal =
                status.map_or_else(|error| tls_error(&error).is_some(), |_| is_old == Some(true));
            if needs_renewal && let Some(addresses) = context::renew(self, streams).await? {
                client = self.client_for(&addresses)?;
            }
        }
        Ok(if self.stale { client.stale() } else { client })
    }

    /// Waits while the servers say that they are starting. A proxy is started beside them, as after a reboot, and nobody
    /// is there to run its command again.
    pub(crate) async fn await_start(client: &Client, streams: &mut Streams<'_>) {
        let mut has_told = false;
        while let Err(error @ Error::Unreachable(reason)) = &client.members.server_status().await
            && is_starting(reason)
        {
            if !std::mem::replace(&mut has_told, true) {
                // A closed pipe must not stop the proxy.
                let _ = writeln!(streams.err, "note: waiting for a server that is starting: {error}");
            }
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Fails if the context is unusable or its login has expired, and prints the notes on variables.
    pub(crate) fn check(&self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        self.context()?;
        for note in &self.notes {
            writeln!(streams.err, "note: {note}")?;
        }
        self.context_login().as_ref().map_or(Ok(()), ContextLogin::check)
    }

    /// True if the servers are reached with TLS: by the scheme of their addresses, or else by a CA or a certificate.
    pub(crate) fn has_tls(&self) -> bool {
        match self.scheme() {
            Some(scheme) => matches!(scheme, "https" | "grpcs"),
            None => self.tls.ca.is_some() || self.tls.certificate.is_some(),
        }
    }

    /// A scheme in one address holds for all.
    fn scheme(&self) -> Option<&str> {
        self.addr.split(',').find_map(|address| Some(address.trim().split_once("://")?.0))
    }

    /// Returns the given addresses, or those of the native API if they turn out to be other ports.
    pub(crate) async fn native_addresses(&self, streams: &mut Streams<'_>) -> Result<String, Failure> {
        self.check(streams)?;
        let Some(found) = ports::find_native(self).await else {
            return Ok(self.addr.clone());
        };
        writeln!(streams.err, "note: {} is not the gRPC API; using {found}", self.addr)?;
        Ok(found)
    }

    /// Creates a client for these servers, with the same options. A scheme in `--addr` holds for them as
    /// well, so that nothing is sent in plain text to servers that are learned from a cluster with TLS.
    pub(crate) fn client_for(&self, addresses: &str) -> Result<Client, Error> {
        self.builder_for(addresses)?.build()
    }

    /// Creates a client for one of the members that `lister` has listed.
    ///
    /// # Errors
    /// The credential would go in plain text to a server that has TLS.
    pub(crate) fn client_for_member(&self, lister: &Client, address: &str) -> Result<Client, Error> {
        if lister.needs_agent() && lister.servers().iter().all(|given| given != address) {
            let text = "servers before 0.7 must be asked directly, which needs TLS; use a context, or give a server's --addr and --ca-file";
            return Err(Error::Config(text.into()));
        }
        self.client_for(address)
    }

    /// Creates a client for a long run. It learns all servers of the cluster, and repeats a write that a lost
    /// one didn't answer.
    pub(crate) async fn lasting_client(&self, streams: &mut Streams<'_>) -> Result<Client, Failure> {
        let addresses = self.native_addresses(streams).await?;
        Ok(self.builder_for(&addresses)?.follow_members(true).exactly_once(true).build()?)
    }

    /// Creates a client for a command that keeps running. It also uses the members that it learns. An agent does that
    /// itself, and isn't passed over: the host may have no other way to the servers.
    pub(crate) async fn client_with_failover(&self, streams: &mut Streams<'_>) -> Result<Client, Failure> {
        let client = self.client(streams).await?;
        // Any answer shows an agent, also an error. Without one, the command's own call says what is wrong.
        let status = client.within(SEARCH_TIMEOUT.min(self.timeout)).members.server_status().await;
        if client.host().is_some() || status.is_err_and(|error| !matches!(error, Error::Refused(_))) {
            return Ok(client);
        }
        let client = self.following(&client)?;
        Ok(if self.stale { client.stale() } else { client })
    }

    /// Creates a client with the servers of another one, which also learns the present members of their cluster.
    pub(crate) fn following(&self, client: &Client) -> Result<Client, Error> {
        self.builder_for(&client.servers().join(","))?.follow_members(true).build()
    }

    /// Variables with the credential, for another program. An empty one counts as not set.
    pub(crate) fn credential_variables(&self) -> [(&'static str, OsString); 2] {
        let file = self.token_file.clone().ok().flatten();
        [
            ("SPINE_TOKEN", self.token.clone().unwrap_or_default().into()),
            ("SPINE_TOKEN_FILE", file.unwrap_or_default().into()),
        ]
    }

    /// Variables that give another command this connection.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (&'static str, OsString)> {
        let TlsFiles { ca, certificate, key, server_name } = self.tls.clone();
        let rest = [
            ("SPINE_CONTEXT", "none".into()),
            ("SPINE_ADDR", self.addr.clone().into()),
            ("SPINE_CA_FILE", ca.unwrap_or_default().into()),
            ("SPINE_CLIENT_CERT", certificate.unwrap_or_default().into()),
            ("SPINE_CLIENT_KEY", key.unwrap_or_default().into()),
            ("SPINE_TLS_SERVER_NAME", server_name.unwrap_or_default().into()),
        ];
        self.credential_variables().into_iter().chain(rest)
    }

    /// True if the credential comes from a file.
    pub(crate) fn has_token_file(&self) -> bool {
        self.token.is_none() && self.token_file.as_ref().is_ok_and(Option::is_some)
    }

    fn builder_for(&self, addresses: &str) -> Result<Builder, Error> {
        let builder = self.anonymous_builder_for(addresses)?;
        Ok(match (&self.token, self.token_file.clone()?) {
            (Some(token), _) => builder.token(token),
            (None, Some(file)) => builder.token_file(file),
            (None, None) => builder,
        })
    }

    fn anonymous_builder_for(&self, addresses: &str) -> Result<Builder, Error> {
        let addresses = match self.scheme() {
            Some(scheme) if !addresses.contains("://") => format!("{scheme}://{addresses}"),
            _ => addresses.to_owned(),
        };
        let mut builder = Client::builder(&addresses).deadline(self.timeout).wait_for_server(false);
        // An error names the context as the source of the addresses, so not for those learned from a cluster.
        if let Some(context) = self.context()?.filter(|_| addresses == self.addr) {
            builder = builder.context_name(context.name());
        }
        if let Some(refusal) = &self.write_refusal {
            builder = builder.refuse_writes(refusal);
        }
        builder.tls_files(&self.tls)
    }

    pub(crate) fn context(&self) -> Result<Option<&Context>, Error> {
        self.context.as_ref().map(Option::as_deref).map_err(Clone::clone)
    }
}
