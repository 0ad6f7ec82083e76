//! Splits a file into documents, one for each item. A file has the fields of one item with its `Kind`, a JSON
//! list of such items, or blocks of the form `KIND "NAME" { … }`.

use std::collections::BTreeMap;

use serde_json::Value;
use spine_model::{
    names::{folded, nearest, shown},
    syntax::{self, Member, Node, Object},
};

use super::item::Kind;

/// Fields of one item, not yet checked.
pub(crate) struct Document {
    /// File, as messages name it.
    pub(super) file: String,
    pub(super) kind: Kind,
    /// Fields without `Kind`. The label of a block is among them as `Name`.
    pub(super) object: Object,
    /// Content of the file that it names.
    pub(super) attachment: Option<Vec<u8>>,
    /// True if that file isn't among those that the command was meant to read.
    pub(super) is_attachment_foreign: bool,
}

impl Document {
    /// File with the rules of a policy or the value of a key, and the line that names it.
    pub(super) fn attachment_name(&self) -> Option<(&str, usize)> {
        let member = match self.kind {
            Kind::Policy => member(&self.object, "rulesfile")?,
            Kind::Key => member(&self.object, "valuefile")?,
            _ => return None,
        };
        Some((text(member)?, member.line))
    }
}

/// Parses a file. A wrong document is left out, and adds a problem.
pub(super) fn parse(file: &str, text: &str, problems: &mut Vec<String>) -> Vec<Document> {
    let mut errors = Vec::new();
    let mut found = Vec::new();
    match syntax::parse_any(text).map(objects) {
        Ok(Some(objects)) => {
            for object in objects {
                found.extend(split(object).map_err(|error| errors.push(error)).unwrap_or_default());
            }
        }
        Ok(None) => errors.push("the list has a value that isn't an object".to_owned()),
        Err(error) => errors.push(error),
    }
    found.retain(|(_, object)| check_repetitions(object).map_err(|error| errors.push(error)).is_ok());
    problems.extend(errors.into_iter().map(|error| format!("{file}: {error}")));
    let document = |(kind, object)| Document {
        file: file.to_owned(),
        kind,
        object,
        attachment: None,
        is_attachment_foreign: false,
    };
    found.into_iter().map(document).collect()
}

fn split(mut object: Object) -> Result<Vec<(Kind, Object)>, String> {
    if let Some(named) = member(&object, "kind") {
        let kind = kind(text(named).unwrap_or_default(), named.line)?;
        // Two entries in a row would otherwise become one.
        if let Some(second) = object.members.iter().filter(|member| folded(&member.key) == "kind").nth(1) {
            let remedy = "write several items as blocks: KIND \"NAME\" { … }";
            return Err(format!("line {}: this is a second `Kind`; {remedy}", second.line));
        }
        object.line = object.members.first().map_or(object.line, |first| first.line);
        object.members.retain(|member| folded(&member.key) != "kind");
        return Ok(vec![(kind, object)]);
    }
    // The body of Consul's `catalog/register`.
    if member(&object, "node").and_then(text).is_some() && member(&object, "service").is_some() {
        return Ok(vec![(Kind::ExternalService, object)]);
    }
    let mut found = Vec::new();
    for Member { key, line, value } in object.members {
        let missing = || format!("line {line}: `Kind` is missing, such as Kind = \"policy\"");
        let labelled = objects(value).ok_or_else(missing)?;
        let kind = kind(&key, line)?;
        let unnamed = || format!("line {line}: the block needs a name: {key} \"NAME\" {{ … }}");
        if labelled.iter().any(|labels| labels.members.is_empty()) {
            return Err(unnamed());
        }
        for Member { key: name, line, value } in labelled.into_iter().flat_map(|labels| labels.members) {
            for mut object in objects(value).ok_or_else(unnamed)? {
                let label =
                    Member { key: "Name".to_owned(), line, value: Node::Scalar(name.as_str().into()) };
                object.members.insert(0, label);
                found.push((kind, object));
            }
        }
    }
    Ok(found)
}

/// An object, or those of a list. `None` if there is another value.
fn objects(node: Node) -> Option<Vec<Object>> {
    let object = |node| if let Node::Object(object) = node { Some(object) } else { None };
    match node {
        Node::List(list) => list.into_iter().map(object).collect(),
        other => Some(vec![object(other)?]),
    }
}

fn kind(word: &str, line: usize) -> Result<Kind, String> {
    let plain = |word: &str| folded(word).replace('-', "");
    let written = || Kind::in_files().filter(|kind| *kind != Kind::Node);
    written().find(|kind| plain(kind.as_str()) == plain(word)).ok_or_else(|| {
        if plain(word) == "secret" {
            return format!("line {line}: files hold no secrets; store it with `spine secret put`");
        }
        let hint = nearest(word, written().map(Kind::as_str));
        let hint = hint.map_or_default(|kind| format!("; the nearest known kind is `{kind}`"));
        format!("line {line}: unknown kind `{}`{hint}", shown(word))
    })
}

/// Refuses a key with two values, of which the second would silently replace the first. Among an item's own
/// fields, case and underscores don't count; deeper keys may be metadata.
fn check_repetitions(item: &Object) -> Result<(), String> {
    let mut open = vec![(item, true)];
    while let Some((object, is_item)) = open.pop() {
        let mut seen = BTreeMap::new();
        for Member { key, line, value } in &object.members {
            let Node::Scalar(scalar) = value else {
                open.extend(value.objects().into_iter().flatten().map(|inner| (inner, false)));
                continue;
            };
            let before = seen.insert(if is_item { folded(key) } else { key.clone() }, scalar);
            if before.is_some_and(|before| before != scalar) {
                return Err(format!("line {line}: `{}` is given twice", shown(key)));
            }
        }
    }
    Ok(())
}

/// First member with a key, which is given in lower case and without underscores.
fn member<'a>(object: &'a Object, key: &str) -> Option<&'a Member> {
    object.members.iter().find(|member| folded(&member.key) == key)
}

fn text(member: &Member) -> Option<&str> {
    if let Node::Scalar(Value::String(text)) = &member.value { Some(text) } else { None }
}
