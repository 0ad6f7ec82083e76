//! Definition files in HCL and JSON. The input is a file.

use serde_json::Value;
use spine_model::syntax::{self, Node};

use crate::seeds;

pub(crate) fn run(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    if let Ok(value) = serde_json::from_str(text) {
        check_json(text, &value);
    }
    let document = syntax::parse(text, false);
    let lines = 1..=text.split('\n').count();
    assert!(document.root.members.iter().all(|member| lines.contains(&member.line)));
    // After an error there is a value too: that of the text before it.
    let value = Node::Object(document.root).to_value();
    check_json(&value.to_string(), &value);
    document.error.is_none() || syntax::parse(text, true).error.is_none()
}

/// Checks that our parser finds the same value in a text as `serde_json`.
fn check_json(text: &str, value: &Value) {
    match syntax::parse_any(&format!("[{text}]")) {
        Ok(Node::List(list)) => assert!(is_same(&list[0], value), "{text}: {list:?}"),
        Ok(other) => panic!("{text}: {other:?}"),
        // Integers have 64 bits here.
        Err(error) if error.contains("expected a value") => {
            assert!(text.split(|c: char| !c.is_ascii_digit()).any(|digits| digits.len() > 18), "{text}");
        }
        Err(error) => assert!(error.contains("too deeply") || error.contains("recursion"), "{text}: {error}"),
    }
}

fn is_same(node: &Node, value: &Value) -> bool {
    match (node, value) {
        (Node::List(nodes), Value::Array(values)) => {
            nodes.len() == values.len() && nodes.iter().zip(values).all(|(node, value)| is_same(node, value))
        }
        // Of repeated keys, `serde_json` keeps the last one.
        (Node::Object(object), Value::Object(fields)) => {
            let last = |key: &String| object.members.iter().rfind(|member| member.key == *key);
            object.members.iter().all(|member| fields.contains_key(&member.key))
                && fields.iter().all(|(key, value)| last(key).is_some_and(|last| is_same(&last.value, value)))
        }
        // `serde_json` doesn't always round to the nearest float.
        (Node::Scalar(Value::Number(ours)), Value::Number(theirs)) if theirs.is_f64() => {
            let (ours, theirs) = (ours.as_f64().unwrap(), theirs.as_f64().unwrap());
            (ours - theirs).abs() <= theirs.abs() / 1e12 + 1e-300
        }
        (Node::Scalar(scalar), _) => scalar == value,
        (Node::List(_) | Node::Object(_), _) => false,
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let rare = [
        "a \"b\" c { n = [0x50, 0644, -7, 1e+3, true] } /* c */ // d",
        r#"a = "${f("a")} \U0001F600\ud83d\ude00\xc3\xa9\101\t""#,
        r#"{"a": [null, -1.5, {"b": "\u00e9\n"}], "a": {}}"#,
    ];
    let files = seeds::files("tests/compat/clients/nomad", ".hcl");
    let manual = |language| {
        ["docs", "docs/reference"].map(|folder| seeds::code_blocks(language, folder, ".md")).concat()
    };
    [manual("hcl"), manual("json"), files, rare.map(Vec::from).into()].concat()
}
