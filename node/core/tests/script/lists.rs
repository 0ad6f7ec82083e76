//! Lists that come from derived indexes, compared with the same lists made from every row.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::{
    AllChecks, AllEndpoints, Endpoint, EndpointsOn, Query, ServiceName, ServiceSummaries,
    ServiceSummariesAfter, ServiceSummary, Services, ServicesAfter, State, Status,
    access::{Access, Mode, NamePattern, Reader, Resource, Rule, RuleSet},
};

/// Compares all lists of a state.
pub(crate) fn compare(state: &State) {
    let endpoints = AllEndpoints.ask(state).value;
    let expected = summaries(&endpoints);
    assert_eq!(ServiceSummaries.ask(state).value.services, expected);
    let mut after = None;
    for next in expected.iter().map(Some).chain([None]) {
        let page = ServiceSummariesAfter(ServicesAfter { after, limit: 1 }).ask(state).value;
        assert_eq!(page.iter().collect::<Vec<_>>(), Vec::from_iter(next));
        after = next.map(|summary| summary.name.clone());
    }

    let mut tags = BTreeMap::<_, BTreeSet<_>>::new();
    for instance in state.catalog().instances() {
        tags.entry(instance.service.name.clone()).or_default().extend(instance.service.tags.iter().cloned());
    }
    assert_eq!(Services.ask(state).value, tags);

    for status in [Status::Passing, Status::Warning, Status::Critical] {
        let listed = AllChecks { status: Some(status) }.ask(state).value;
        let expected = state.health().checks().filter(|check| check.status == status);
        assert!(listed.iter().map(|view| &view.check).eq(expected), "{status:?}");
    }

    let mut by_node = endpoints.clone();
    by_node.sort_by_key(|endpoint| endpoint.instance.key());
    let nodes = state.catalog().nodes().map(|node| node.name.clone());
    assert_eq!(EndpointsOn(nodes.collect()).ask(state).value, by_node);

    if let Some(last) = endpoints.last() {
        compare_restricted(state, &endpoints, last);
    }
}

/// Compares the summaries for readers who may see all, none, only or all but the node and the service of
/// `one`.
fn compare_restricted(state: &State, endpoints: &[Endpoint], one: &Endpoint) {
    let choices = |resource, name: &str| {
        let rule = |names, access| Rule { resource, names, access };
        let exact = || NamePattern::Exact(name.to_owned().into());
        let all = rule(NamePattern::ALL, Access::Read);
        [vec![], vec![all.clone()], vec![rule(exact(), Access::Read)], vec![all, rule(exact(), Access::Deny)]]
    };
    for of_nodes in choices(Resource::Node, one.node.name.as_str()) {
        for of_services in choices(Resource::Service, one.instance.service.name.as_str()) {
            let rules = RuleSet::new(of_nodes.iter().cloned().chain(of_services)).expect("valid rules");
            let [naive, reader] = [(); 2].map(|()| Reader::new(Mode::All, Some(&rules)));
            let visible = AllEndpoints.restrict(endpoints.to_vec(), &naive).expect("no need");
            let list =
                ServiceSummaries.restrict(ServiceSummaries.ask(state).value, &reader).expect("no need");
            assert_eq!(list.services, summaries(&visible), "{rules:?}");
            assert_eq!(reader.has_hidden(), naive.has_hidden(), "{rules:?}");
        }
    }
}

fn summaries(endpoints: &[Endpoint]) -> Vec<ServiceSummary> {
    let name = |endpoint: &Endpoint| -> ServiceName { endpoint.instance.service.name.folded() };
    endpoints.chunk_by(|a, b| name(a) == name(b)).filter_map(ServiceSummary::of).collect()
}
