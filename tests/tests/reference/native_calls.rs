//! Page that gives each route of Consul's API its native calls, or the reason for none. `native_calls.txt` has
//! the rows, as `METHODS|PATH|CALLS|NOTE`, and `# HEADING` before each group.

use std::{collections::BTreeMap, fs};

use prost_reflect::DescriptorPool;
use spine_proto::v1::FILE_DESCRIPTOR_SET;

use crate::{in_repository, markdown::Page};

const TABLE: &str = include_str!("native_calls.txt");

struct Row {
    heading: &'static str,
    methods: Vec<&'static str>,
    path: &'static str,
    /// Each as `SERVICE.CALL`.
    calls: Vec<&'static str>,
    note: &'static str,
}

pub(crate) fn page() -> Page {
    let mut page = Page::new("From Consul's API to the gRPC API");
    page.paragraph(
        "Each route of [Consul's API](../consul.md) with its calls in the [gRPC API](grpc.md), or the reason for
        none. The [Rust client](../../client/README.md) makes all of these calls. A path that ends with a slash
        also stands for those below it. The routes at `/v1/spine/host` are only for `spine agent`.",
    );
    let parameters = [
        ["`?filter`", "`filter`, with the same selectors"],
        ["`?tag`, `?node-meta`, `?passing`", "`tags` and `passing_only`, or a filter"],
        ["`?stale`, `?consistent`", "`consistency`"],
        [
            "`?index`, `?wait`",
            "`Feed.Follow` for instances, or `Watch.Watch` from the `applied_index` of a read",
        ],
        ["`?cas`", "`guard`, or `expected_index`"],
        [
            "`?near`",
            "only in `Queries.ExecuteQuery`. Lists are in the order of their pages, and show localities",
        ],
    ];
    page.table(["parameter", "in the gRPC API"], parameters.map(|row| row.map(str::to_owned)));
    let mut shown = rows();
    shown.retain(|row| !row.path.starts_with("/v1/spine/host"));
    for group in shown.chunk_by(|one, next| one.heading == next.heading) {
        page.heading(2, group[0].heading);
        let cells = group.iter().map(|row| {
            let calls =
                if row.calls.is_empty() { "none".into() } else { format!("`{}`", row.calls.join("`, `")) };
            let calls = if row.note.is_empty() { calls } else { format!("{calls}: {}", row.note) };
            [format!("`{} {}`", row.methods.join(", "), row.path), calls]
        });
        page.table(["route", "call"], cells);
    }
    page
}

fn rows() -> Vec<Row> {
    let mut heading = "";
    let mut rows = Vec::new();
    for line in TABLE.lines() {
        if let Some(next) = line.strip_prefix("# ") {
            heading = next;
            continue;
        }
        let [methods, path, calls, note] = line.split('|').collect::<Vec<_>>()[..] else {
            panic!("not four cells: {line}");
        };
        let words = |cell: &'static str| cell.split_whitespace().collect();
        rows.push(Row { heading, methods: words(methods), path, calls: words(calls), note });
    }
    rows
}

#[test]
fn each_route_of_consuls_api_has_one_row_with_a_call_or_a_reason() {
    let mut counts: BTreeMap<_, _> = spine_consul::routes().map(|route| (route, 0)).collect();
    for Row { methods, path, calls, note, .. } in rows() {
        assert!(!calls.is_empty() || !note.is_empty(), "{path} needs a call or a reason");
        for method in methods {
            *counts.get_mut(&(method, path)).unwrap_or_else(|| panic!("{method} {path} is no route")) += 1;
        }
    }
    counts.retain(|_, count| *count != 1);
    assert!(counts.is_empty(), "native_calls.txt must have one row for each of these, and has: {counts:#?}");
}

#[test]
fn each_native_call_of_a_row_exists_and_the_rust_client_makes_it() {
    let definitions = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    // `rpc.rs` lists calls, but gives users no method.
    let files = fs::read_dir(in_repository("client/src")).unwrap().map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.is_file() && !path.ends_with("rpc.rs"));
    let client: String = files.map(|path| fs::read_to_string(path).unwrap()).collect();
    for call in rows().into_iter().flat_map(|row| row.calls) {
        let (service, name) = call.split_once('.').unwrap();
        let service = definitions.get_service_by_name(&format!("spine.v1.{service}"));
        let method = service.and_then(|service| service.methods().find(|method| method.name() == name));
        let request = method.unwrap_or_else(|| panic!("{call} is no call")).input();
        assert!(client.contains(&format!("v1::{}", request.name())), "the client never sends {call}");
    }
}
