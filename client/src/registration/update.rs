//! Short form of changes of a registered instance.

use spine_proto::v1;

/// Change of the weights, tags or metadata of an instance, for [`Catalog::update`](crate::Catalog::update).
/// Removals take effect before additions.
///
/// ```no_run
/// # async fn drain(client: spine_client::Client) -> spine_client::Result<()> {
/// use spine_client::InstanceUpdate;
///
/// client.catalog.update(InstanceUpdate::new("photo-1").weight(0).add_tag("draining")).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct InstanceUpdate(v1::UpdateInstanceRequest);

impl InstanceUpdate {
    /// Creates a change of the instance with this id, which changes nothing yet.
    pub fn new(id: &str) -> Self {
        Self(v1::UpdateInstanceRequest { instance: id.to_owned(), ..v1::UpdateInstanceRequest::default() })
    }

    /// Sets the node of the instance. Default: it is looked up on the nodes of all servers.
    pub fn node(mut self, node: &str) -> Self {
        node.clone_into(&mut self.0.node);
        self
    }

    /// Sets the share of the traffic while the instance is passing. 0 means no traffic.
    pub fn weight(mut self, weight: u16) -> Self {
        self.0.passing_weight = Some(weight.into());
        self
    }

    /// Sets the share of the traffic while a check is warning.
    pub fn warning_weight(mut self, weight: u16) -> Self {
        self.0.warning_weight = Some(weight.into());
        self
    }

    /// Replaces all tags.
    pub fn tags(mut self, tags: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.tags = Some(v1::TagList { tags: tags.into_iter().map(Into::into).collect() });
        self
    }

    /// Adds a tag, unless the instance has it.
    pub fn add_tag(mut self, tag: &str) -> Self {
        self.0.add_tags.push(tag.to_owned());
        self
    }

    /// Removes a tag.
    pub fn remove_tag(mut self, tag: &str) -> Self {
        self.0.remove_tags.push(tag.to_owned());
        self
    }

    /// Adds or replaces a pair of metadata.
    pub fn meta(mut self, key: &str, value: &str) -> Self {
        self.0.set_meta.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Removes a pair of metadata.
    pub fn remove_meta(mut self, key: &str) -> Self {
        self.0.remove_meta.push(key.to_owned());
        self
    }
}

impl From<InstanceUpdate> for v1::UpdateInstanceRequest {
    fn from(update: InstanceUpdate) -> Self {
        update.0
    }
}
