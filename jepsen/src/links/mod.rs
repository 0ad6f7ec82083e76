//! Two secure clusters with a link, under faults of both and of the network between them.
//!
//! ```text
//!  caller ──► east (e1 e2 e3) ──link──► west (w1 w2 w3) ◄── changes
//!             api, db: 10.1.0.x         api, job: 10.2.0.x, exported;  db: not exported
//! ```
//!
//! | promise | checked |
//! |---|---|
//! | the copy becomes equal to west's rows, at each server | after each fault |
//! | no local row changes | after each fault |
//! | a local name has only local instances, and a copy is never a short list | in each response to the [`caller`] |
//! | the query `api` has an instance | in each response, and during a failover no request may fail |

mod caller;
mod faults;
mod measure;

use std::{io, path::PathBuf, time::Instant};

use clap::ValueEnum;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use serde_json::{Value, json};
use spine_testbed::wait;

use self::caller::Caller;
pub use self::faults::LinkFault;
use crate::site::{
    PATIENCE, Site,
    cluster::{self, Cluster, Failure},
};

/// Instances of `api` in east. So many are held when they fail together.
const LOCAL_INSTANCES: usize = 30;
/// Instances of `api` in west that never change.
const ANCHORS: usize = 3;

/// Parameters of a run.
#[derive(Debug)]
pub struct LinksPlan {
    /// Seed of all choices.
    pub seed: u64,
    /// Faults, in their order. Empty: each one once, in an order that the seed chooses.
    pub faults: Vec<LinkFault>,
    /// Number of instances with which to measure, in the place of the faults.
    pub measure: Option<usize>,
    /// Directory of the run.
    pub directory: PathBuf,
    /// Binary under test.
    pub binary: PathBuf,
}

/// Run in progress.
struct Pair {
    site: Site,
    east: Cluster,
    west: Cluster,
    rng: StdRng,
}

/// Returns the first broken promise. `progress` gets a line after each fault. Needs a process in its own namespaces
/// ([`spine_testbed::namespace`]).
///
/// # Errors
/// The run could not be carried out.
pub fn run(plan: &LinksPlan, progress: &dyn Fn(&str)) -> io::Result<Option<String>> {
    let site = Site::build(&plan.directory, &plan.binary, plan.seed)?;
    let outcome = Pair::found(site, plan.seed).and_then(|mut pair| {
        match plan.measure {
            Some(instances) => pair.measure(instances, progress)?,
            None => pair.endure(&plan.faults, progress)?,
        }
        Ok(pair.site.remove_data()?)
    });
    match outcome {
        Ok(()) => Ok(None),
        Err(Failure::Violation(evidence)) => Ok(Some(evidence)),
        Err(Failure::Harness(error)) => Err(error),
    }
}

impl Pair {
    fn found(mut site: Site, seed: u64) -> Result<Self, Failure> {
        let (east, west) = (Cluster::found(&mut site, "east")?, Cluster::found(&mut site, "west")?);
        let mut pair = Self { site, east, west, rng: StdRng::seed_from_u64(seed) };
        for number in 0..ANCHORS {
            pair.west.put(&pair.site, "/v1/catalog/register", &registration("api", 2, number, "passing"))?;
        }
        pair.west.put(&pair.site, "/v1/catalog/register", &registration("db", 2, 0, "passing"))?;
        pair.east.put(&pair.site, "/v1/catalog/register", &registration("db", 1, 0, "passing"))?;
        pair.register_local_instances()?;
        let query = json!({ "Name": "api", "Service": { "Service": "api", "Failover": { "Datacenters": ["west"] } } });
        pair.east.send(&pair.site, "POST", "/v1/query", &query)?;
        let invitation =
            pair.west.must(&mut pair.site, "spine invite cluster --name east --services api,job*")?;
        pair.east.must(&mut pair.site, &format!("spine link add west {invitation}"))?;
        Ok(pair)
    }

    fn register_local_instances(&self) -> Result<(), Failure> {
        let register = |number| {
            self.east.put(&self.site, "/v1/catalog/register", &registration("api", 1, number, "passing"))
        };
        (0..LOCAL_INSTANCES).try_for_each(register)
    }

    fn endure(&mut self, given: &[LinkFault], progress: &dyn Fn(&str)) -> Result<(), Failure> {
        let mut faults = given.to_vec();
        if faults.is_empty() {
            faults = LinkFault::value_variants().to_vec();
            faults.shuffle(&mut self.rng);
        }
        let caller = Caller::start(self.east.places(&self.site));
        for fault in faults {
            self.site.note(&format!("\n## {fault:?}"))?;
            let (began, local) = (Instant::now(), self.local_rows()?);
            self.change_west()?;
            self.inject(fault, &caller)?;
            self.change_west()?;
            self.await_copy()?;
            let now = self.local_rows()?;
            if fault != LinkFault::LoseLocal && now != local {
                return Err(format!("{fault:?} has changed the local rows from {local:?} to {now:?}").into());
            }
            if let Some(failure) = self.site.unexpected_failures()?.pop().or(caller.violation()) {
                return Err(format!("{fault:?}: {failure}").into());
            }
            progress(&format!(
                "{fault:?} ({} s, {} responses so far)",
                began.elapsed().as_secs(),
                caller.counts().answered
            ));
        }
        Ok(())
    }

    /// Adds, removes and fails some instances in west.
    fn change_west(&mut self) -> Result<(), Failure> {
        for _ in 0..8 {
            let service = ["api", "job", "job-b"][self.rng.random_range(..3_usize)];
            let number = self.rng.random_range(ANCHORS..ANCHORS + 6);
            let body =
                registration(service, 2, number, if self.rng.random() { "passing" } else { "critical" });
            if self.rng.random_ratio(1, 3) {
                let body = json!({ "Node": body["Node"], "ServiceID": body["Service"]["ID"] });
                self.west.put(&self.site, "/v1/catalog/deregister", &body)?;
            } else {
                self.west.put(&self.site, "/v1/catalog/register", &body)?;
            }
        }
        Ok(())
    }

    fn local_rows(&self) -> Result<[Value; 3], Failure> {
        let rows = |service| {
            self.east.send(
                &self.site,
                "GET",
                &format!("/v1/health/service/{service}?consistent"),
                &Value::Null,
            )
        };
        Ok([
            rows("api")?,
            rows("db")?,
            self.east.send(&self.site, "GET", "/v1/catalog/services?consistent", &Value::Null)?,
        ])
    }

    /// Waits until each server of east has west's rows, and calls them current.
    fn await_copy(&self) -> Result<(), Failure> {
        for service in ["api", "job", "job-b", "db", "consul"] {
            let path = format!("/v1/health/service/{service}");
            let original = self.west.send(&self.site, "GET", &format!("{path}?consistent"), &Value::Null)?;
            let expected = if ["db", "consul"].contains(&service) { Vec::new() } else { statuses(&original) };
            for place in self.east.places(&self.site) {
                wait::until_ok(PATIENCE, || {
                    let response =
                        cluster::request(&place, None, "GET", &format!("{path}?dc=west"), &Value::Null)?;
                    let (age, copied) =
                        (response.header("x-spine-link-age"), statuses(&cluster::json_of(&response)));
                    if age == Some("0") && copied == expected {
                        return Ok(());
                    }
                    Err(format!(
                        "the copy of {service} has the age {age:?} and {copied:?}, and west has {expected:?}"
                    ))
                })?;
            }
        }
        Ok(())
    }
}

/// Both clusters use the same names of nodes and instances. The second byte of an address tells them apart.
fn registration(service: &str, cluster: u8, number: usize, status: &str) -> Value {
    let (id, address) = (format!("{service}-{number}"), format!("10.{cluster}.0.{number}"));
    json!({
        "Node": format!("host{}", number % 4),
        "Address": format!("10.{cluster}.1.1"),
        "Service": { "ID": id, "Service": service, "Address": address, "Port": 80 },
        "Check": { "CheckID": format!("service:{id}"), "Name": "health", "ServiceID": id, "Status": status },
    })
}

fn statuses(rows: &Value) -> Vec<String> {
    let row = |row: &Value| {
        let fields = ["/Service", "/Node/Node", "/Node/Address", "/Checks/0/Status"];
        fields.map(|field| row.pointer(field).unwrap_or(&Value::Null).to_string()).join(" ")
    };
    let mut all: Vec<_> = rows.as_array().into_iter().flatten().map(row).collect();
    all.sort();
    all
}
