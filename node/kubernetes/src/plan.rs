//! Compares Kubernetes' lists with the rows of the sync's node, and returns the writes. No I/O.
//!
//! ```text
//!  annotations ──► form ──► names: may it have that name? ──► instances ──► writes
//!                   ▲                │ no, or invalid
//!                   └── last good ◄──┘
//! ```
//! A Service whose annotations can't be used keeps the form of its present rows, and still follows its endpoints.
//! Frozen rows would point to addresses that other pods get.

mod form;
mod instances;
mod names;

use std::collections::{BTreeMap, BTreeSet};

use spine_client::proto as v1;

pub(crate) use self::names::{Claim, Neighbours};
use self::{
    form::{Form, default_name},
    instances::Facts,
    names::{Names, Verdict},
};
use crate::{
    Settings,
    lists::Lists,
    objects::{EndpointSlice, ObjectKey},
    rows::{Readiness, Row, Rows, service_of},
};

/// Change of one instance.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Write {
    /// Creates or replaces it with its check.
    Put(Box<v1::Service>, Readiness),
    /// Sets the check of the instance with this id.
    Check(String, Readiness),
    /// Removes the instance with this id.
    Remove(String),
}

impl Write {
    pub(crate) fn instance(&self) -> &str {
        match self {
            Self::Put(service, _) => &service.id,
            Self::Check(id, _) | Self::Remove(id) => id,
        }
    }

    pub(crate) fn apply_to(&self, rows: &mut Rows) {
        match self {
            Self::Put(service, readiness) => {
                let row = Row { service: (**service).clone(), readiness: Some(*readiness) };
                rows.insert(service.id.clone(), row);
            }
            Self::Check(id, readiness) => {
                rows.entry(id.clone()).and_modify(|row| row.readiness = Some(*readiness));
            }
            Self::Remove(id) => drop(rows.remove(id)),
        }
    }

    /// Writes that add capacity come first, so that a service has instances at every moment between them.
    fn rank(&self) -> u8 {
        match self {
            Self::Check(_, Readiness::Ready) => 0,
            Self::Put(_, Readiness::Ready) => 1,
            Self::Check(..) => 2,
            Self::Put(..) => 3,
            Self::Remove(_) => 4,
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub(crate) writes: Vec<Write>,
    /// Reasons for which selected Services aren't copied as they ask.
    pub(crate) problems: BTreeMap<ObjectKey, String>,
    /// Services that lose all their rows although they exist, with the reason.
    pub(crate) dropped: BTreeMap<ObjectKey, String>,
    /// Names whose other instances must be looked up before their Services are copied.
    pub(crate) questions: BTreeSet<Claim>,
    /// Replaces [`Memory::samples`].
    pub(crate) samples: BTreeMap<ObjectKey, v1::Service>,
    /// Replaces [`Memory::idle`].
    pub(crate) idle: BTreeSet<String>,
}

/// Knowledge from earlier plans. A new process has none, and changes no row because of that.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    pub(crate) neighbours: Neighbours,
    /// An instance in the last good form of each Service that needs one, for the times in which it has no pods.
    pub(crate) samples: BTreeMap<ObjectKey, v1::Service>,
    /// Services that have had instances under their default name, and have no pods now, as `NAMESPACE/NAME`. They keep
    /// that name. The report has them, so that the next replica knows them too.
    pub(crate) idle: BTreeSet<String>,
}

/// The lists must be complete: a row without an object in them is removed.
pub(crate) fn plan(lists: &Lists, rows: &Rows, settings: &Settings, memory: &Memory) -> Plan {
    let mut slices: BTreeMap<ObjectKey, Vec<&EndpointSlice>> = BTreeMap::new();
    for (key, slice) in &lists.slices.objects {
        if let Some(name) = slice.metadata.labels.service.clone() {
            slices.entry(ObjectKey { namespace: key.namespace.clone(), name }).or_default().push(slice);
        }
    }
    let mut present: BTreeMap<ObjectKey, Vec<&Row>> = BTreeMap::new();
    for (key, row) in rows.iter().filter_map(|(id, row)| Some((service_of(id)?, row))) {
        present.entry(key).or_default().push(row);
    }
    let covered = lists.services.objects.iter().filter(|(key, _)| settings.covers(&key.namespace));
    let selected: Vec<_> = covered
        .filter_map(|(key, service)| {
            Some((key, service, Form::of_annotations(service, settings).transpose()?))
        })
        .collect();
    let claims = selected.iter().filter_map(|(_, service, form)| Some((*service, form.as_ref().ok()?)));
    let names = Names::new(settings, claims, rows, memory);
    let (mut plan, mut wanted) = (Plan::default(), Rows::new());
    for (key, service, form) in &selected {
        let slices = slices.get(key).map_or(&[][..], Vec::as_slice);
        let present = present.get(key).map_or(&[][..], Vec::as_slice);
        let sample = present.first().map(|row| &row.service).or(memory.samples.get(key));
        let facts = Facts { service, slices, nodes: &lists.nodes.objects, present, sample };
        let rows = plan.rows_of(&facts, form.as_ref(), &names);
        let has_default_name =
            |row: &&Row| row.service.name.eq_ignore_ascii_case(&default_name(&service.metadata));
        if rows.is_empty() && (present.iter().any(has_default_name) || memory.idle.contains(&key.to_string()))
        {
            plan.idle.insert(key.to_string());
        }
        wanted.extend(rows);
    }
    let selected: BTreeSet<_> = selected.iter().map(|(key, ..)| *key).collect();
    for key in
        present.keys().filter(|key| lists.services.objects.contains_key(key) && !selected.contains(key))
    {
        plan.dropped.insert(key.clone(), "neither its annotation nor the options select it".into());
    }
    for namespace in &settings.namespaces {
        if lists.services.objects.keys().all(|key| key.namespace != *namespace) {
            let key = ObjectKey { namespace: namespace.clone(), name: "*".into() };
            plan.problems.insert(key, "this namespace has no Service; check --namespaces".into());
        }
    }
    if let Some(error) = lists.nodes_error() {
        let key = ObjectKey { namespace: "*".into(), name: "*".into() };
        plan.problems.insert(key, format!("{error} (the nodes are those that were last known)"));
    }
    plan.writes = writes(rows, wanted);
    plan
}

impl Plan {
    /// Rows that one Service should have. Notes its problem or its question.
    fn rows_of(&mut self, facts: &Facts<'_>, form: Result<&Form, &String>, names: &Names<'_>) -> Rows {
        let (service, key) = (facts.service, facts.service.metadata.key());
        let problem = match form.map_err(Clone::clone).and_then(|form| self.rows_in(facts, form, names)) {
            Ok(rows) => {
                let fallback = form.ok().and_then(|form| facts.fallback(form));
                if let Some(sample) = facts.sample.filter(|_| fallback.is_some() || rows.is_empty()) {
                    self.samples.insert(key.clone(), sample.clone());
                }
                self.problems.extend(
                    fallback.or_else(|| form::unknown_annotation(service)).map(|problem| (key, problem)),
                );
                return rows;
            }
            Err(problem) => problem,
        };
        let last_good = facts.sample.and_then(|sample| {
            Some((sample, self.rows_in(facts, &Form::of_row(sample, service), names).ok()?))
        });
        let Some((sample, rows)) = last_good else {
            if !facts.present.is_empty() {
                self.dropped.insert(key.clone(), problem.clone());
            }
            self.problems.insert(key, problem);
            return Rows::new();
        };
        self.samples.insert(key.clone(), sample.clone());
        self.problems.insert(key, format!("{problem} (its instances keep their last good form)"));
        rows
    }

    fn rows_in(&mut self, facts: &Facts<'_>, form: &Form, names: &Names<'_>) -> Result<Rows, String> {
        let rows = facts.instances(form)?;
        match names.judge(facts.service, &form.name) {
            Verdict::Admitted => Ok(rows),
            Verdict::Refused(problem) => Err(problem),
            // A name without instances takes nobody's traffic, and isn't worth a lookup.
            Verdict::Unknown(_) if rows.is_empty() => Ok(rows),
            Verdict::Unknown(claim) => {
                self.questions.insert(claim);
                Ok(facts.present.iter().map(|row| (row.service.id.clone(), (*row).clone())).collect())
            }
        }
    }
}

/// Writes that take the pods out of lookups, after Kubernetes was away for too long. Other pods may have their addresses
/// by now. No pod can take that of a load balancer, of a node, or of an endpoint that was written by hand.
pub(crate) fn without_pods(rows: &Rows) -> Vec<Write> {
    let listed = rows.iter().filter(|(_, row)| row.readiness.is_none_or(|state| state == Readiness::Ready));
    let pods = listed.filter(|(_, row)| row.service.meta.contains_key(instances::POD_NAME));
    pods.map(|(id, _)| Write::Check(id.clone(), Readiness::Unknown)).collect()
}

fn writes(rows: &Rows, wanted: Rows) -> Vec<Write> {
    let gone = rows.keys().filter(|id| !wanted.contains_key(*id));
    let mut writes: Vec<_> = gone.cloned().map(Write::Remove).collect();
    for (id, Row { service, readiness }) in wanted {
        let readiness = readiness.unwrap_or(Readiness::NotReady);
        let row = rows.get(&id);
        // A write of its own, so that it takes effect also if Spine refuses the instance's new form.
        if row.is_some_and(|row| row.readiness != Some(readiness)) {
            writes.push(Write::Check(id, readiness));
        }
        if row.is_none_or(|row| !is_same(&row.service, &service)) {
            writes.push(Write::Put(Box::new(service), readiness));
        }
    }
    writes.sort_by_key(Write::rank);
    writes
}

/// Compares the fields that the sync writes. A read also returns fields that the server fills in.
fn is_same(stored: &v1::Service, wanted: &v1::Service) -> bool {
    (&stored.name, &stored.address, stored.port, &stored.ports, &stored.tags)
        == (&wanted.name, &wanted.address, wanted.port, &wanted.ports, &wanted.tags)
        && (&stored.meta, &stored.weights, &stored.locality)
            == (&wanted.meta, &wanted.weights, &wanted.locality)
}

#[cfg(test)]
mod tests;
