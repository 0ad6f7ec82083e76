//! Page of the native API: its conventions, and an index of the services and calls in `proto/spine/v1`.

use prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet, ServiceDescriptorProto};
use spine_proto::v1::FILE_DESCRIPTOR_SET;

use crate::markdown::{Page, from_plain};

/// Numbers of fields in `descriptor.proto`. A path of them says to what a comment belongs.
const SYNTAX: i32 = 12;
const SERVICE: i32 = 6;

struct Service<'a> {
    file: &'a FileDescriptorProto,
    /// Position among the services of the file.
    number: i32,
    definition: &'a ServiceDescriptorProto,
}

pub(crate) fn page() -> Page {
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
    let mut services = Vec::new();
    for file in &files {
        services.extend((0..).zip(&file.service).map(|(number, definition)| Service {
            file,
            number,
            definition,
        }));
    }
    services.sort_by_key(|service| service.definition.name().to_lowercase());

    let mut page = Page::new("gRPC API reference");
    page.paragraph(
        "The gRPC API is the package `spine.v1`, on port 8502 by default. The command line and the
        [Rust client](../../client/README.md) use it. For another language, generate a client from
        [proto/spine/v1](../../proto/spine/v1), whose comments explain each call, its fields and its errors.
        Servers also offer gRPC reflection and `grpc.health.v1.Health`.",
    );

    page.heading(2, "Conventions");
    page.paragraph("[Errors](errors.md#error-codes) lists all error codes.");
    let common = files.iter().find(|file| file.name() == "spine/v1/common.proto").unwrap();
    // The first paragraph describes the file.
    for paragraph in comment(common, &[SYNTAX]).split("\n\n").skip(1) {
        add_comment(&mut page, paragraph);
    }

    page.heading(2, "Services");
    for service in &services {
        add_service(&mut page, service);
    }
    page
}

/// Adds the first sentence of a service's comment, a link to its file, and the names of its calls.
fn add_service(page: &mut Page, Service { file, number, definition }: &Service<'_>) {
    let text = comment(file, &[SERVICE, *number]).replace('\n', " ");
    let purpose = text.split_once(". ").map_or(text.as_str(), |(first, _)| first);
    let calls = definition.method.iter().map(|method| {
        let is_stream = method.client_streaming() || method.server_streaming();
        format!("`{}`{}", method.name(), if is_stream { " (stream)" } else { "" })
    });
    page.heading(3, definition.name());
    page.paragraph(&format!(
        "{}. [Calls](../../proto/{}): {}.",
        from_plain(purpose.trim_end_matches('.')),
        file.name(),
        calls.collect::<Vec<_>>().join(", ")
    ));
}

/// Adds a paragraph of a comment. Its indented lines are a table, and keep their form.
fn add_comment(page: &mut Page, paragraph: &str) {
    let lines: Vec<&str> = paragraph.lines().collect();
    for run in lines.chunk_by(|one, next| one.starts_with(' ') == next.starts_with(' ')) {
        if run[0].starts_with(' ') {
            let lines: Vec<_> = run.iter().map(|line| line.strip_prefix("  ").unwrap_or(line)).collect();
            page.code("text", &lines.join("\n"));
        } else {
            page.paragraph(&from_plain(&run.join(" ")));
        }
    }
}

/// Comment above a part of a file.
fn comment(file: &FileDescriptorProto, path: &[i32]) -> String {
    let locations = &file.source_code_info.as_ref().unwrap().location;
    let text = locations.iter().find(|location| location.path == path).unwrap().leading_comments();
    assert!(!text.is_empty(), "{} has no comment at {path:?}", file.name());
    text.lines().map(|line| line.strip_prefix(' ').unwrap_or(line)).collect::<Vec<_>>().join("\n")
}
