//! Messages for intentions and splits, converted from and to their config entries.

use serde_json::{Number, Value};
use spine_core::{ConfigEntry, StoredRow};
use spine_model::config_entry::{
    Editable, Fields, Intentions, Source, Split, Splitter,
    permissions::{HeaderCondition, Permission},
    settings::HeaderChanges,
};
use spine_proto::v1::{self, IntentionAction, header_condition::Test, intention_permission::Path};

use crate::decode::{Decoded, invalid};

/// Actions with their words in an entry.
const ACTIONS: [(IntentionAction, &str); 3] =
    [(IntentionAction::Unspecified, ""), (IntentionAction::Allow, "allow"), (IntentionAction::Deny, "deny")];

pub(super) fn decode_intentions(wire: v1::ServiceIntentions) -> Decoded<Intentions> {
    let source = |wire: v1::IntentionSource| {
        Ok(Source {
            name: wire.name,
            action: decode_action(wire.action)?,
            permissions: wire.permissions.into_iter().map(decode_permission).collect::<Decoded<_>>()?,
            description: wire.description,
            other: decode_other(&wire.other_json)?,
            ..Source::default()
        })
    };
    Ok(Intentions {
        sources: wire.sources.into_iter().map(source).collect::<Decoded<_>>()?,
        meta: wire.meta,
        other: decode_other(&wire.other_json)?,
    })
}

pub(super) fn encode_intentions(row: &StoredRow<ConfigEntry>) -> v1::ServiceIntentions {
    let Intentions { sources, meta, other } = Intentions::parse(&row.content.text);
    let source = |source: Source| v1::IntentionSource {
        name: source.name,
        action: encode_action(&source.action),
        permissions: source.permissions.into_iter().map(encode_permission).collect(),
        description: source.description,
        precedence: source.precedence.unwrap_or_default(),
        other_json: encode_other(source.other),
    };
    v1::ServiceIntentions {
        destination: row.content.name.to_string(),
        sources: sources.into_iter().map(source).collect(),
        meta,
        other_json: encode_other(other),
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
    }
}

fn decode_action(wire: i32) -> Decoded<String> {
    match ACTIONS.iter().find(|(action, _)| i32::from(*action) == wire) {
        Some((_, word)) => Ok((*word).to_owned()),
        None => invalid(format!("this server doesn't know the action {wire} of an intention")),
    }
}

fn encode_action(word: &str) -> i32 {
    ACTIONS.iter().find(|(_, known)| *known == word).map_or(0, |(action, _)| (*action).into())
}

fn decode_permission(wire: v1::IntentionPermission) -> Decoded<Permission> {
    let mut permission = Permission { action: decode_action(wire.action)?, ..Permission::default() };
    let http = &mut permission.http;
    match wire.path {
        // In an entry, an empty path is no condition, so it would match every request.
        Some(Path::PathExact(path) | Path::PathPrefix(path) | Path::PathRegex(path)) if path.is_empty() => {
            return invalid("the path of a permission is empty; leave it out to match every path");
        }
        Some(Path::PathExact(path)) => http.path_exact = path,
        Some(Path::PathPrefix(path)) => http.path_prefix = path,
        Some(Path::PathRegex(path)) => http.path_regex = path,
        None => {}
    }
    http.methods = wire.methods;
    http.header = wire.headers.into_iter().map(decode_header).collect();
    Ok(permission)
}

fn encode_permission(Permission { action, http, .. }: Permission) -> v1::IntentionPermission {
    let path = given(http.path_exact, Path::PathExact)
        .or(given(http.path_prefix, Path::PathPrefix))
        .or(given(http.path_regex, Path::PathRegex));
    let headers = http.header.into_iter().map(encode_header).collect();
    v1::IntentionPermission { action: encode_action(&action), path, methods: http.methods, headers }
}

fn decode_header(wire: v1::HeaderCondition) -> HeaderCondition {
    let v1::HeaderCondition { name, test, ignore_case, invert } = wire;
    let mut header = HeaderCondition { name, ignore_case, invert, ..HeaderCondition::default() };
    match test {
        Some(Test::Present(present)) => header.present = present,
        Some(Test::Exact(text)) => header.exact = text,
        Some(Test::Prefix(text)) => header.prefix = text,
        Some(Test::Suffix(text)) => header.suffix = text,
        Some(Test::Contains(text)) => header.contains = text,
        Some(Test::Regex(text)) => header.regex = text,
        None => {}
    }
    header
}

fn encode_header(header: HeaderCondition) -> v1::HeaderCondition {
    let tests = [
        header.present.then_some(Test::Present(true)),
        given(header.exact, Test::Exact),
        given(header.prefix, Test::Prefix),
        given(header.suffix, Test::Suffix),
        given(header.contains, Test::Contains),
        given(header.regex, Test::Regex),
    ];
    let test = tests.into_iter().flatten().next();
    v1::HeaderCondition { name: header.name, test, ignore_case: header.ignore_case, invert: header.invert }
}

fn given<T>(text: String, variant: fn(String) -> T) -> Option<T> {
    (!text.is_empty()).then(|| variant(text))
}

pub(super) fn decode_split(wire: v1::ServiceSplit) -> Decoded<Splitter> {
    let changes = |wire: v1::HeaderChanges| -> Decoded<_> {
        Ok(HeaderChanges {
            add: wire.add,
            set: wire.set,
            remove: wire.remove,
            other: decode_other(&wire.other_json)?,
        })
    };
    let split = |wire: v1::SplitShare| {
        // By way of its text, a whole number is stored without a fraction, as Consul shows it.
        let Ok(weight) = wire.percent.to_string().parse::<Number>() else {
            return invalid("the percent of a share must be between 0 and 100");
        };
        Ok(Split {
            weight: Some(weight),
            service: wire.service,
            subset: wire.subset,
            request_headers: wire.request_headers.map(changes).transpose()?,
            response_headers: wire.response_headers.map(changes).transpose()?,
            other: decode_other(&wire.other_json)?,
        })
    };
    Ok(Splitter {
        splits: wire.shares.into_iter().map(split).collect::<Decoded<_>>()?,
        meta: wire.meta,
        other: decode_other(&wire.other_json)?,
    })
}

pub(super) fn encode_split(row: &StoredRow<ConfigEntry>) -> v1::ServiceSplit {
    let Splitter { splits, meta, other } = Splitter::parse(&row.content.text);
    let changes = |HeaderChanges { add, set, remove, other }| v1::HeaderChanges {
        add,
        set,
        remove,
        other_json: encode_other(other),
    };
    let share = |split: Split| v1::SplitShare {
        percent: split.percent(),
        service: split.service,
        subset: split.subset,
        request_headers: split.request_headers.map(changes),
        response_headers: split.response_headers.map(changes),
        other_json: encode_other(split.other),
    };
    v1::ServiceSplit {
        service: row.content.name.to_string(),
        shares: splits.into_iter().map(share).collect(),
        meta,
        other_json: encode_other(other),
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
    }
}

fn decode_other(json: &str) -> Decoded<Fields> {
    if json.is_empty() {
        return Ok(Fields::new());
    }
    serde_json::from_str(json).or_else(|_| invalid("other_json must be empty or a JSON object"))
}

fn encode_other(fields: Fields) -> String {
    if fields.is_empty() { String::new() } else { Value::Object(fields).to_string() }
}
