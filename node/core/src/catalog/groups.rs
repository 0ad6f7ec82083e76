//! Groups of instances that are alike in everything that a list of services shows. They are derived from the
//! rows, and never stored.
//!
//! A service usually has few groups, however many instances it has. So a list reads the groups instead of the
//! instances, and a registration changes one counter. An instance with a tag of its own is a group by itself.

use std::sync::Arc;

use crate::{
    command::Service,
    id::{Index, ServiceName},
    tree::{Stamped, Tree},
};

/// Properties that the instances of a group have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    /// Name of the service in lower case.
    pub(crate) service: ServiceName,
    /// Name of the service as it was registered.
    pub(crate) spelling: ServiceName,
    pub(crate) tags: Arc<[Arc<str>]>,
    pub(crate) version: Option<Arc<str>>,
    /// Weight of a passing instance.
    pub(crate) weight: u16,
}

impl Group {
    fn of(service: &Service) -> Self {
        Self {
            service: service.name.folded(),
            spelling: service.name.clone(),
            tags: service.tags.as_slice().into(),
            version: service.version().cloned(),
            weight: service.weights.passing,
        }
    }
}

/// Number of the instances in a group. It is never 0.
#[derive(Clone, Copy, Debug)]
struct Size(usize);

impl Stamped for Size {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// All groups with their sizes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Groups(Tree<Group, Size>);

impl Groups {
    /// All groups with their sizes, by service.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&Group, usize)> {
        self.0.iter().map(|(group, size)| (group, size.0))
    }

    /// The same, beginning with the service that has this name in lower case.
    pub(crate) fn starting_at(&self, service: ServiceName) -> impl Iterator<Item = (&Group, usize)> {
        let spelling = ServiceName::least();
        let first = Group { service, spelling, tags: Arc::default(), version: None, weight: 0 };
        self.0.range(first..).map(|(group, size)| (group, size.0))
    }

    pub(super) fn add(&mut self, service: &Service) {
        let group = Group::of(service);
        let size = self.0.get(&group).map_or(0, |size| size.0);
        self.0.insert(group, Size(size + 1));
    }

    pub(super) fn remove(&mut self, service: &Service) {
        let group = Group::of(service);
        match self.0.get(&group).expect("each instance is counted").0 {
            1 => self.0.remove(&group),
            size => self.0.insert(group, Size(size - 1)),
        };
    }
}

impl Service {
    /// Version of the instance: the value of `version` in its metadata.
    pub(crate) fn version(&self) -> Option<&Arc<str>> {
        self.meta.get("version")
    }

    /// True if the instance has a tag that DNS asks for, whose names ignore the case.
    pub fn has_dns_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }
}
