//! Tests of the rules' language: what it means, which errors it has, and that no text makes it panic.

use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::Value;
use spine_core::access::{Access, NamePattern, Resource, Rule, RuleSet};

use super::{NAMED, UNNAMED, parse, write};

/// Rules of a text, one on each line.
fn shown(text: &str) -> String {
    match parse(text) {
        Ok(rules) => rules.iter().fold(String::new(), |text, rule| text + &rule.to_string() + "\n"),
        Err(error) => format!("{error}\n"),
    }
}

#[test]
fn reads_policies_as_users_of_consul_write_them() {
    let text = r#"
        # Comments
        // of each
        /* kind,
           also long ones */
        key_prefix "app/" { policy = "write" }
        key "app/secret" {
          policy = "deny"
        }
        key_prefix "" { policy = "list" }
        service_prefix "" { policy = "read" intentions = "write" }
        service "web" { policy = "write" }
        service "old" { policy = "deny" }
        node_prefix "" { policy = "read", }
        session_prefix "" { policy = "write" } event "deploy" { policy = "write" }
        query_prefix "" { policy = "read" }
        agent n1 { Policy = "READ" }
        acl = "read"
        operator = "write" keyring = "deny"
        mesh = ""
    "#;
    let rules = r#"write key prefix "app/"
deny key "app/secret"
list key prefix ""
read service prefix ""
write intention prefix ""
write service "web"
read intention "web"
deny service "old"
deny intention "old"
read node prefix ""
write session prefix ""
write event "deploy"
read query prefix ""
read agent "n1"
read governance
write operator
deny keyring
"#;
    assert_eq!(shown(text), rules);
}

#[test]
fn reads_json_as_consul_does() {
    let rules = "write key prefix \"a\\\"/é😀\"\nread key prefix \"b\"\nread governance\n";
    for text in [
        r#"{"key_prefix": {"a\"\/\u00e9\ud83d\ude00": {"policy": "write"}, "b": {"policy": "read"}}, "acl": "read"}"#,
        r#"{"key_prefix": [{"a\"/é😀": [{"policy": "write"}]}, {"b": {"policy": "read"}}], "acl": "read"}"#,
        // A repeated member counts, too.
        r#"{"key_prefix": {"a\"/é😀": {"policy": "write"}}, "key_prefix": {"b": {"policy": "read"}}, "acl": "read"}"#,
    ] {
        assert_eq!(shown(text), rules, "{text}");
    }
}

#[test]
fn a_byte_order_mark_and_the_escapes_of_hcl_are_read() {
    assert_eq!(shown("\u{feff}key \"\\x41\\102\\xc3\\xa9\" { policy = \"read\" }"), "read key \"ABé\"\n");
}

#[test]
fn a_name_with_the_start_of_an_interpolation_ends_at_its_quote() {
    let text = r#"key "${" { policy = "read" } key "}" { policy = "deny" } key "${\"}" { policy = "deny" }"#;
    assert_eq!(shown(text), "read key \"${\"\ndeny key \"}\"\ndeny key \"${\\\"}\"\n");
}

#[test]
fn a_text_without_rules_is_valid() {
    for text in ["", " \n# nothing", "{}", r#"{"key": {}, "service": []}"#] {
        assert_eq!(shown(text), "", "{text}");
    }
}

#[test]
fn errors_name_the_line_and_what_is_allowed() {
    let resources = "a resource (agent, event, key, node, query, secret, service, session, each also with \
                     _prefix, acl, keyring, mesh, operator, peering)";
    let cases = [
        ("acl = \"read\"\nsevice \"a\" {}", format!("line 2: expected {resources}, found sevice")),
        ("namespace \"a\" {}", format!("line 1: expected {resources}, found namespace")),
        ("key \"a\" { policy = \"read\" } }", format!("line 1: expected {resources}, found '}}'")),
        ("{\"acl\": \"read\"", format!("line 1: expected {resources}, found the end")),
        ("{} acl = \"read\"", "line 1: expected the end, found acl".into()),
        ("acl", "line 1: expected '=', found the end".into()),
        ("acl = read", "line 1: expected \"deny\", \"read\", or \"write\", found read".into()),
        ("acl = \"list\"", "line 1: expected \"deny\", \"read\", or \"write\", found \"list\"".into()),
        (
            "key \"a\" {\n\n policy = \"all\"\n}",
            "line 3: expected \"deny\", \"read\", \"list\", or \"write\", found \"all\"".into(),
        ),
        (
            "acl = \"read\" acl = \"deny\"",
            "line 1: expected another resource, because this one has a rule, found acl".into(),
        ),
        ("key { policy = \"read\" }", "line 1: expected '{', found \"read\"".into()),
        ("key = \"read\"", "line 1: expected '{', found \"read\"".into()),
        ("key \"a\" \"b\" {}", "line 1: expected '{', found \"b\"".into()),
        ("service \"a\" {}", "line 1: the rule for \"a\" before this has no policy".into()),
        (
            "service \"a\" { intentions = \"read\" }",
            "line 1: the rule for \"a\" before this has no policy".into(),
        ),
        ("key \"a\" { intentions = \"read\" }", "line 1: expected policy, once, found intentions".into()),
        (
            "service \"a\" { policy = \"read\" policy = \"deny\" }",
            "line 1: expected policy and intentions, each once, found policy".into(),
        ),
        ("key \"a", "line 1: a quote isn't closed".into()),
        ("key \"a\n\" {}", "line 1: a quote isn't closed".into()),
        ("/* a\nb", "line 1: this comment isn't closed".into()),
        ("/ a", "line 1: unexpected '/': comments begin with #, // or /*".into()),
        ("acl = 1", "line 1: expected \"deny\", \"read\", or \"write\", found 1".into()),
        (
            r#"key "\q" {}"#,
            r#"line 1: invalid escape sequence: allowed are \" \\ \/ \a \b \f \n \r \t \v, \uXXXX, \UXXXXXXXX, and UTF-8 as \xXX or \OOO"#
                .into(),
        ),
    ];
    for (text, error) in cases {
        assert_eq!(shown(text), error + "\n", "{text}");
    }
}

/// One rule for each resource and access that a text can have.
fn any_rule() -> impl Strategy<Value = Rule> {
    let access = select(vec![Access::Deny, Access::Read, Access::Write]);
    let named = (select(NAMED.to_vec()), any::<String>(), any::<bool>(), access.clone());
    let named = named.prop_map(|((_, resource), name, is_prefix, access)| Rule {
        resource,
        names: if is_prefix { NamePattern::Prefix(name.into()) } else { NamePattern::Exact(name.into()) },
        access,
    });
    let unnamed = (select(UNNAMED.to_vec()), access).prop_map(|((_, resource), access)| Rule {
        resource,
        names: NamePattern::ALL,
        access,
    });
    prop_oneof![5 => named, 1 => unnamed]
}

/// Text of rules as a JSON object.
fn json(rules: &[Rule]) -> String {
    let member = |rule: &Rule| {
        let mut words = NAMED.iter().chain(&UNNAMED);
        let word = words.find(|(_, resource)| *resource == rule.resource);
        let word = word.expect("a resource of the tables").0;
        let access = rule.access.as_str();
        let (suffix, name) = match &rule.names {
            _ if !rule.resource.has_names() => return format!(r#""{word}":"{access}""#),
            NamePattern::Exact(name) => ("", name),
            NamePattern::Prefix(name) => ("_prefix", name),
            NamePattern::Range(_) => unreachable!("no text has ranges"),
        };
        let name = Value::from(String::from_utf8_lossy(name));
        format!(r#""{word}{suffix}":{{{name}:{{"policy":"{access}"}}}}"#)
    };
    let members: Vec<_> = rules.iter().map(member).collect();
    format!("{{{}}}", members.join(","))
}

proptest! {
    #[test]
    fn written_rules_are_read_again(rules in vec(any_rule(), 0..8), is_json: bool) {
        let mut rules = rules;
        let mut unnamed = Vec::new();
        rules.retain(|rule| {
            let is_new = rule.resource.has_names() || !unnamed.contains(&rule.resource);
            unnamed.push(rule.resource);
            is_new
        });
        let written = if is_json { json(&rules) } else { write(&rules) };
        let mut read = parse(&written).map_err(|error| TestCaseError::fail(format!("{error}: {written}")))?;
        read.retain(|rule| rule.resource != Resource::Intention);
        prop_assert_eq!(RuleSet::new(read), RuleSet::new(rules));
    }

    #[test]
    fn damaged_texts_give_an_error_or_rules(
        rules in vec(any_rule(), 0..4),
        is_json: bool,
        cuts in vec((any::<prop::sample::Index>(), select(vec!["", "{", "}", "\"", "[", "]", "\\", "/*", "\n", "=", "key", "<<", "\u{0}"])), 1..5),
    ) {
        let written = if is_json { json(&rules) } else { write(&rules) };
        let mut written: Vec<char> = written.chars().collect();
        for (at, piece) in cuts {
            let at = at.index(written.len() + 1);
            written.splice(at..written.len().min(at + 1), piece.chars());
        }
        let _ = parse(&written.into_iter().collect::<String>());
    }

    #[test]
    fn random_texts_give_an_error_or_rules(written in any::<String>(), words in vec(select(vec![
        "key", "\"a\"", "{", "}", "[", "]", "policy", "=", ":", ",", "\"read\"", "acl", "service_prefix", "intentions", "\n", "#", "/*", "*/",
    ]), 0..40)) {
        let _ = parse(&written);
        let _ = parse(&words.join(" "));
    }
}

#[test]
fn deep_nesting_is_an_error() {
    for sign in ["{", "[", "key {", "key \"a\" [{"] {
        assert!(parse(&sign.repeat(100_000)).is_err());
    }
}

#[test]
fn a_list_of_accesses_does_not_multiply_a_long_name() {
    let name = "x".repeat(crate::limits::POLICY_NAMES_BYTES_MAX / 16);
    let text = |times| format!(r#"key "{name}" [{}]"#, r#"{policy = "read"}"#.repeat(times));
    assert_eq!(parse(&text(16)).map(|rules| rules.len()), Ok(16));
    assert_eq!(
        parse(&text(17)).unwrap_err().to_string(),
        "line 1: the names of all rules are longer than 1048576 bytes"
    );
}
