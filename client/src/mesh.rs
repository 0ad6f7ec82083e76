//! The service mesh: sidecars, config entries and certificates.

use std::time::Duration;

use spine_proto::v1;

use crate::{
    error::{Kind, Result},
    pool::Caller,
};

/// Sidecars, config entries and certificates. Config entries have the JSON form of Consul's `/v1/config`.
///
/// Intentions, splits and discovery chains have typed methods.
#[derive(Clone, Debug)]
pub struct Mesh(Caller);

impl Mesh {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Registers the sidecar of an instance, or changes the one that it has.
    pub async fn register_sidecar(
        &self,
        request: v1::RegisterSidecarRequest,
    ) -> Result<v1::RegisterSidecarResponse> {
        self.0.pool.for_node(&request.node).call(Kind::Write, request).await
    }

    /// Stores a config entry, and returns the index of the request.
    pub async fn put_config(&self, json: impl Into<String>) -> Result<u64> {
        let request = v1::PutConfigEntryRequest { json: json.into(), expected_index: None };
        Ok(self.0.pool.call_numbered(request).await?.index)
    }

    /// Stores a config entry if it was last changed at `expected`; 0 stands for a new one. Returns the index
    /// of the request, or `None` if nothing was stored.
    pub async fn put_config_if(&self, json: impl Into<String>, expected: u64) -> Result<Option<u64>> {
        let request = v1::PutConfigEntryRequest { json: json.into(), expected_index: Some(expected) };
        let done = self.0.pool.call_numbered(request).await?;
        Ok(done.stored.then_some(done.index))
    }

    /// Reads a config entry. `None` if there is none.
    pub async fn get_config(&self, kind: &str, name: &str) -> Result<Option<v1::ConfigEntry>> {
        let request = v1::GetConfigEntryRequest {
            kind: kind.into(),
            name: name.into(),
            consistency: self.0.consistency(),
        };
        Ok(self.0.pool.call(Kind::Read, request).await?.entry)
    }

    /// Lists the config entries of a kind, as far as this client may read them.
    pub async fn list_config(&self, kind: &str) -> Result<Vec<v1::ConfigEntry>> {
        let mut request = v1::ListConfigEntriesRequest {
            kind: kind.into(),
            consistency: self.0.consistency(),
            ..v1::ListConfigEntriesRequest::default()
        };
        let mut all = Vec::new();
        loop {
            let page = self.0.pool.call(Kind::Read, request.clone()).await?;
            all.extend(page.entries);
            match all.last() {
                Some(last) if page.more => request.after.clone_from(&last.name),
                _ => return Ok(all),
            }
        }
    }

    /// Removes a config entry. Returns the index of the request, or `None` if there is no such entry.
    pub async fn delete_config(&self, kind: &str, name: &str) -> Result<Option<u64>> {
        self.delete(kind, name, None).await
    }

    /// Removes a config entry if it was last changed at `expected`. Returns the index of the request, or
    /// `None` if nothing was removed.
    pub async fn delete_config_if(&self, kind: &str, name: &str, expected: u64) -> Result<Option<u64>> {
        self.delete(kind, name, Some(expected)).await
    }

    /// Replaces all intentions for a destination. With `expected`, only if they were last changed at that
    /// index; 0 stands for none.
    pub async fn put_intentions(
        &self,
        intentions: v1::ServiceIntentions,
        expected: Option<u64>,
    ) -> Result<v1::PutTypedEntryResponse> {
        let request = v1::PutIntentionsRequest { intentions: Some(intentions), expected_index: expected };
        self.0.pool.call_numbered(request).await
    }

    /// Reads the intentions for a destination. `None` if there are none.
    pub async fn get_intentions(&self, destination: &str) -> Result<Option<v1::ServiceIntentions>> {
        let request =
            v1::GetIntentionsRequest { destination: destination.into(), consistency: self.0.consistency() };
        Ok(self.0.pool.call(Kind::Read, request).await?.intentions)
    }

    /// Lists the intentions by destination, as far as this client may read them.
    pub async fn list_intentions(&self) -> Result<Vec<v1::ServiceIntentions>> {
        let mut request =
            v1::ListIntentionsRequest { consistency: self.0.consistency(), ..Default::default() };
        let mut all = Vec::new();
        loop {
            let page = self.0.pool.call(Kind::Read, request.clone()).await?;
            all.extend(page.intentions);
            match all.last() {
                Some(last) if page.more => request.after.clone_from(&last.destination),
                _ => return Ok(all),
            }
        }
    }

    /// Removes all intentions for a destination. With `expected`, only if they were last changed at that index.
    /// Returns the index of the request, or `None` if nothing was removed.
    pub async fn delete_intentions(&self, destination: &str, expected: Option<u64>) -> Result<Option<u64>> {
        self.delete("service-intentions", destination, expected).await
    }

    /// Creates or replaces the split of a service. With `expected`, only if it was last changed at that index;
    /// 0 stands for a new one.
    pub async fn put_split(
        &self,
        split: v1::ServiceSplit,
        expected: Option<u64>,
    ) -> Result<v1::PutTypedEntryResponse> {
        self.0.pool.call_numbered(v1::PutSplitRequest { split: Some(split), expected_index: expected }).await
    }

    /// Reads the split of a service. `None` if it has none.
    pub async fn get_split(&self, service: &str) -> Result<Option<v1::ServiceSplit>> {
        let request = v1::GetSplitRequest { service: service.into(), consistency: self.0.consistency() };
        Ok(self.0.pool.call(Kind::Read, request).await?.split)
    }

    /// Ends the split of a service. With `expected`, only if it was last changed at that index. Returns the
    /// index of the request, or `None` if nothing was removed.
    pub async fn delete_split(&self, service: &str, expected: Option<u64>) -> Result<Option<u64>> {
        self.delete("service-splitter", service, expected).await
    }

    /// Reads the way of a service's requests, as its config entries define it.
    pub async fn discovery_chain(&self, service: &str) -> Result<v1::GetDiscoveryChainResponse> {
        let request =
            v1::GetDiscoveryChainRequest { service: service.into(), consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }

    async fn delete(&self, kind: &str, name: &str, expected_index: Option<u64>) -> Result<Option<u64>> {
        let request = v1::DeleteConfigEntryRequest { kind: kind.into(), name: name.into(), expected_index };
        let done = self.0.pool.call_numbered(request).await?;
        Ok(done.deleted.then_some(done.index))
    }

    /// Reads the roots and settings of the certificate authority.
    pub async fn ca(&self) -> Result<v1::GetCaResponse> {
        let consistency = self.0.consistency();
        self.0.pool.call(Kind::Read, v1::GetCaRequest { consistency }).await
    }

    /// Gets the certificate of a service with its private key.
    pub async fn leaf(&self, service: impl Into<String>) -> Result<v1::GetLeafResponse> {
        let service = service.into();
        self.0.pool.call(Kind::Read, v1::GetLeafRequest { service }).await
    }

    /// Replaces the active root. The old one stays trusted for two lifetimes of a leaf.
    pub async fn rotate_ca(&self) -> Result<v1::RotateCaResponse> {
        self.0.pool.call(Kind::Write, v1::RotateCaRequest {}).await
    }

    /// Stops trusting all roots but the active one now, and returns the index of the request.
    pub async fn retire_ca_roots(&self) -> Result<u64> {
        Ok(self.0.pool.call(Kind::Write, v1::RetireCaRootsRequest {}).await?.index)
    }

    /// Sets the lifetime of leaf certificates, and returns the index of the request.
    pub async fn set_leaf_ttl(&self, ttl: Duration) -> Result<u64> {
        let request =
            v1::ConfigureCaRequest { leaf_ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX) };
        Ok(self.0.pool.call(Kind::Write, request).await?.index)
    }
}
