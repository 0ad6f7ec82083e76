//! The pages. Each function reads a view and returns a [`Page`].

mod access;
mod changes;
mod cluster;
pub(super) mod credentials;
mod events;
pub(super) mod instances;
pub(super) mod intentions;
pub(super) mod key_forms;
mod keys;
mod leases;
mod links;
mod nodes;
mod overview;
pub(super) mod parts;
mod policies;
mod proxies;
mod search;
mod secrets;
mod service;
mod services;
pub(super) mod targets;
mod teams;
pub(super) mod topology;

use http::StatusCode;
use spine_registry::{Error, registry::ServersReport};

pub(super) use self::parts::excerpt;
use super::{page::Page, path::PagePath, visit::Visit};

type PageResult = Result<Page, Error>;

/// Page that a visit asks for. `report` is for the overview and the page of the cluster.
pub(super) fn of(visit: &Visit, report: Option<&ServersReport>) -> PageResult {
    match &visit.path {
        PagePath::Overview => overview::page(visit, report),
        PagePath::Search => search::page(visit),
        PagePath::Topology(name) => topology::page(visit, name),
        PagePath::Intentions => intentions::list(visit),
        PagePath::Proxies => proxies::list(visit),
        PagePath::Policies => policies::list(visit),
        PagePath::Policy(name) => policies::one(visit, name),
        PagePath::Teams => teams::list(visit),
        PagePath::Team(name) => teams::one(visit, name),
        PagePath::Secrets => secrets::list(visit),
        PagePath::Services => services::list(visit),
        PagePath::Service(name) => service::one(visit, name),
        PagePath::Instance(service, key) | PagePath::Deregister(service, key) => {
            instances::one(visit, service, key)
        }
        PagePath::LinkedServices(link) => links::list(visit, link),
        PagePath::LinkedService(link, name) => links::one(visit, link, name),
        PagePath::Nodes => nodes::list(visit),
        PagePath::Node(name) => nodes::one(visit, name),
        PagePath::Folder(prefix) => keys::folder(visit, prefix),
        PagePath::Key(key) => keys::one(visit, key),
        PagePath::NewKey(prefix) => Ok(key_forms::create(visit, prefix)),
        PagePath::EditKey(key) => key_forms::edit(visit, key),
        PagePath::DeleteKey(key) => key_forms::delete(visit, key),
        PagePath::KeyVersion(key, revision) => key_forms::restore(visit, key, *revision),
        PagePath::Leases => leases::list(visit),
        PagePath::Lease(id) => leases::one(visit, *id),
        PagePath::Cluster => cluster::overview(visit, report),
        PagePath::Transfer(server) => Ok(cluster::transfer(server)),
        PagePath::Access => access::overview(visit),
        PagePath::AccessCheck => Ok(credentials::question(visit)),
        PagePath::Events => events::list(visit),
        PagePath::Repair(repair) => repair.preview(visit),
        PagePath::Login => Ok(credentials::login(visit)),
        PagePath::Logout | PagePath::Unknown => Ok(no_such_page()),
    }
}

fn no_such_page() -> Page {
    Page::problem(StatusCode::NOT_FOUND, "There is no such page.")
}
