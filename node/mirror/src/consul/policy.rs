//! Rules for keys, services and nodes in the text of one of Consul's policies, which is HCL 1 or JSON.
//!
//! Consul has accepted the text, and it ignores what it doesn't know. So this reader checks nothing, unlike
//! the one for Spine's own policies, and skips all other settings.

use spine_core::access::{Access, NamePattern, Resource, Rule};
use spine_model::hcl::{Lexer, Token};

/// Reads the rules. `None` if the text can't be understood.
pub(super) fn rules(text: &str) -> Option<Vec<Rule>> {
    let mut lexer = Lexer::without_interpolations(text);
    let mut rules = Vec::new();
    // Words from the outermost block to here, and their number at each open bracket.
    let mut path = Vec::<String>::new();
    let mut open = Vec::new();
    let mut is_value = false;
    loop {
        match lexer.read().ok()? {
            Token::End => return open.is_empty().then_some(rules),
            Token::Sign('=' | ':') => is_value = true,
            Token::Sign('{' | '[') => {
                open.push(path.len());
                is_value = false;
            }
            Token::Sign('}' | ']') => {
                open.pop()?;
                path.truncate(open.last().copied().unwrap_or_default());
            }
            Token::Sign(',') => {}
            Token::Sign(_) => return None,
            Token::Word(word) | Token::Number(word) | Token::Text(word) => {
                if std::mem::take(&mut is_value) {
                    rules.extend(rule(&path, &word));
                    path.truncate(open.last().copied().unwrap_or_default());
                } else {
                    path.push(word);
                }
            }
        }
    }
}

/// Rule for `key_prefix "app/" { policy = "read" }` and the like, unless it is for another namespace or
/// partition.
fn rule(path: &[String], value: &str) -> Option<Rule> {
    let [scopes @ .., keyword, name, setting] = path else {
        return None;
    };
    let pattern = |keyword: &str, name: &str| {
        let keyword = keyword.to_ascii_lowercase();
        let name = name.to_owned().into();
        match keyword.strip_suffix("_prefix") {
            Some(word) => (word.to_owned(), NamePattern::Prefix(name)),
            None => (keyword, NamePattern::Exact(name)),
        }
    };
    let is_default = |scope: &[String]| match scope {
        [keyword, name] if keyword.ends_with("_prefix") => "default".starts_with(name),
        [_, name] => name == "default",
        _ => false,
    };
    let (word, names) = pattern(keyword, name);
    let resource = match &*word {
        "key" => Resource::Key,
        "node" => Resource::Node,
        "service" => Resource::Service,
        _ => return None,
    };
    let access = Access::parse(&value.trim().to_ascii_lowercase())?;
    (setting.eq_ignore_ascii_case("policy") && scopes.chunks(2).all(is_default)).then_some(Rule {
        resource,
        names,
        access,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_a_policy_are_read() {
        let rule = |resource, names, access| Rule { resource, names, access };
        let expected = [
            rule(Resource::Key, NamePattern::Prefix("a\"}#/".into()), Access::Read),
            rule(Resource::Service, NamePattern::Exact("policy".into()), Access::Deny),
        ];
        for text in [
            r#"acl = "read" key_prefix "a\"}#/" { policy = "read" } # key "b" { policy = "deny" }
               /* key "c" { policy = "deny" } **/ future "x" { policy = "write" list = ["a", "b"] }
               service policy { intentions = "write", policy = "DENY" } // end"#,
            r#"{"key_prefix": {"a\"}#/": {"policy": "read"}}, "service": [{"policy": [{"policy": "deny"}]}]}"#,
            "key_prefix \"\\x61\\\"}#/\" { policy = \"read\" } service policy { policy = <<E\ndeny\nE\n}",
            r#"namespace "other" { key "b" { policy = "deny" } }
               namespace_prefix "" { key_prefix = { "a\"}#/" = { policy = "read" } } service "policy" { policy = "deny" } }"#,
        ] {
            assert_eq!(rules(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn a_text_that_isnt_understood_has_no_rules() {
        for text in ["key \"a", "key \"a\" {", "}", "/* key", "key \"a\" { policy = <<E\ndeny\n}", "key (a)"]
        {
            assert_eq!(rules(text), None, "{text}");
        }
    }
}
