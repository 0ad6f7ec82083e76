//! Access rules of a policy, in the language of Consul's policies: HCL 1 or JSON.
//!
//! ```text
//! acl = "read"                                       {"acl": "read",
//! key_prefix "app/" { policy = "write" }              "key_prefix": {"app/": {"policy": "write"}}}
//! ```
//!
//! Both have the same grammar here: braces around all rules, colons and commas are allowed in each. It
//! describes these rules and nothing else, so it has no recursion, and the text of a policy can't nest deeper
//! than a rule does.
//!
//! Consul ignores what it doesn't know. Here it is an error, because a misspelt rule that refuses something
//! would otherwise allow it.

#[cfg(test)]
mod tests;

use std::fmt::Write;

use serde_json::Value;
use spine_core::access::{Access, NamePattern, Resource, Rule};

use crate::{
    hcl::{Lexer, SyntaxError, Token},
    limits::POLICY_NAMES_BYTES_MAX,
};

/// Error in the text of a policy, for its author.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {text}")]
pub struct RulesError {
    line: usize,
    text: String,
}

impl From<SyntaxError> for RulesError {
    fn from(SyntaxError { line, text }: SyntaxError) -> Self {
        Self { line, text: text.into() }
    }
}

/// Resources whose items have names. `NAME_prefix` is for all names with a prefix. Consul has no `secret`.
const NAMED: [(&str, Resource); 8] = [
    ("agent", Resource::Agent),
    ("event", Resource::Event),
    ("key", Resource::Key),
    ("node", Resource::Node),
    ("query", Resource::Query),
    ("secret", Resource::Secret),
    ("service", Resource::Service),
    ("session", Resource::Session),
];

/// Resources without names.
const UNNAMED: [(&str, Resource); 5] = [
    ("acl", Resource::Governance),
    ("keyring", Resource::Keyring),
    ("mesh", Resource::Mesh),
    ("operator", Resource::Operator),
    ("peering", Resource::Peering),
];

/// Rules in the text of a policy, with their names as they are written. `None` if a server refuses the text.
pub fn decode_rules(text: &str) -> Option<Vec<Rule>> {
    parse(text).ok()
}

/// Parses the text of a policy. An empty text has no rules.
pub fn parse(text: &str) -> Result<Vec<Rule>, RulesError> {
    // A name may contain `${`, which must not make the rules after it a part of the name.
    let mut lexer = Lexer::without_interpolations(text);
    let mut parser =
        Parser { next: lexer.read()?, lexer, rules: Vec::new(), unnamed: Vec::new(), names_bytes: 0 };
    if parser.take('{')? {
        parser.members(Parser::rule)?;
    } else {
        while parser.next != Token::End {
            parser.rule()?;
            parser.take(',')?;
        }
    }
    match parser.next {
        Token::End => Ok(parser.rules),
        _ => Err(parser.unexpected("the end")),
    }
}

/// Writes rules as the text of a policy. Leaves out what Consul's language has no words for.
pub fn write(rules: &[Rule]) -> String {
    let mut text = String::new();
    for Rule { resource, names, access } in rules {
        let access = access.as_str();
        if let Some((word, _)) = UNNAMED.iter().find(|(_, unnamed)| unnamed == resource) {
            let _ = writeln!(text, "{word} = \"{access}\"");
        }
        let (suffix, name) = match names {
            NamePattern::Exact(name) => ("", name),
            NamePattern::Prefix(name) => ("_prefix", name),
            NamePattern::Range(_) => continue,
        };
        if let Some((word, _)) = NAMED.iter().find(|(_, named)| named == resource) {
            let name = Value::from(String::from_utf8_lossy(name));
            let _ = write!(text, "{word}{suffix} {name} {{\n  policy = \"{access}\"\n");
            let is_intention = |rule: &&Rule| rule.resource == Resource::Intention && rule.names == *names;
            if *resource == Resource::Service
                && let Some(intention) = rules.iter().find(is_intention)
            {
                let _ = writeln!(text, "  intentions = \"{}\"", intention.access.as_str());
            }
            text.push_str("}\n");
        }
    }
    text
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    next: Token,
    rules: Vec<Rule>,
    /// Resources without names that have a rule.
    unnamed: Vec<Resource>,
    /// Length of the names of all rules. A list of accesses repeats one name for each of them.
    names_bytes: usize,
}

/// Rules for one kind of names: `service`, or `service_prefix`.
#[derive(Clone, Copy)]
struct Names {
    resource: Resource,
    is_prefix: bool,
}

impl Parser<'_> {
    /// Reads the rule for a resource without names, or the rules for names of a resource.
    fn rule(&mut self) -> Result<(), RulesError> {
        let keyword = self.keyword();
        // Errors and grants call that right `governance`.
        if let Some(resource) = find(&UNNAMED, if keyword == "governance" { "acl" } else { &keyword }) {
            return self.unnamed(resource);
        }
        let (word, is_prefix) = match keyword.strip_suffix("_prefix") {
            Some(word) => (word, true),
            None => (keyword.as_str(), false),
        };
        let Some(resource) = find(&NAMED, word) else {
            return Err(self.unexpected(&resources()));
        };
        self.advance()?;
        let names = Names { resource, is_prefix };
        if matches!(self.next, Token::Word(_) | Token::Text(_)) {
            return self.name(names);
        }
        self.take_assignment()?;
        self.objects(|parser| parser.members(|parser| parser.name(names)))
    }

    fn unnamed(&mut self, resource: Resource) -> Result<(), RulesError> {
        if self.unnamed.contains(&resource) {
            return Err(self.unexpected("another resource, because this one has a rule"));
        }
        self.advance()?;
        let access = self.access(resource)?;
        self.unnamed.extend(access.map(|_| resource));
        self.rules.extend(access.map(|access| Rule { resource, names: NamePattern::ALL, access }));
        Ok(())
    }

    /// Reads a name and the access to it: `"app/" { policy = "write" }`.
    fn name(&mut self, names: Names) -> Result<(), RulesError> {
        let (Token::Word(name) | Token::Text(name)) = self.next.clone() else {
            return Err(self.unexpected("a name"));
        };
        self.advance()?;
        self.take_assignment()?;
        self.objects(|parser| parser.accesses(names, &name))
    }

    /// Reads the accesses to one name.
    fn accesses(&mut self, names: Names, name: &str) -> Result<(), RulesError> {
        let is_service = names.resource == Resource::Service;
        let mut policy = None;
        let mut intentions = None;
        self.members(|parser| {
            let (access, resource) = match parser.keyword().as_str() {
                "policy" if policy.is_none() => (&mut policy, names.resource),
                "intentions" if is_service && intentions.is_none() => (&mut intentions, Resource::Intention),
                _ if is_service => return Err(parser.unexpected("policy and intentions, each once")),
                _ => return Err(parser.unexpected("policy, once")),
            };
            parser.advance()?;
            *access = parser.access(resource)?;
            Ok(())
        })?;
        let Some(policy) = policy else {
            let text = format!("the rule for {name:?} before this has no policy");
            return Err(self.error(text));
        };
        self.add(names, name, policy)?;
        if is_service {
            // As in Consul, whoever may read a service may read its intentions.
            let derived = match policy {
                Access::Deny => Access::Deny,
                Access::Read | Access::List | Access::Write | Access::WriteOnly => Access::Read,
            };
            let resource = Resource::Intention;
            self.add(Names { resource, ..names }, name, intentions.unwrap_or(derived))?;
        }
        Ok(())
    }

    fn add(
        &mut self,
        Names { resource, is_prefix }: Names,
        name: &str,
        access: Access,
    ) -> Result<(), RulesError> {
        self.names_bytes += name.len();
        if self.names_bytes > POLICY_NAMES_BYTES_MAX {
            let text = format!("the names of all rules are longer than {POLICY_NAMES_BYTES_MAX} bytes");
            return Err(self.error(text));
        }
        let name = name.to_owned().into();
        let names = if is_prefix { NamePattern::Prefix(name) } else { NamePattern::Exact(name) };
        self.rules.push(Rule { resource, names, access });
        Ok(())
    }

    /// Reads `= "read"`. As in Consul, an empty text sets nothing.
    fn access(&mut self, resource: Resource) -> Result<Option<Access>, RulesError> {
        if !self.take_assignment()? {
            return Err(self.unexpected("'='"));
        }
        let has_list = resource == Resource::Key;
        let access = match &self.next {
            Token::Text(word) if word.is_empty() => Some(None),
            // A heredoc ends with a line feed.
            Token::Text(word) => match word.trim().to_ascii_lowercase().as_str() {
                "deny" => Some(Some(Access::Deny)),
                "read" => Some(Some(Access::Read)),
                "list" if has_list => Some(Some(Access::List)),
                "write" => Some(Some(Access::Write)),
                _ => None,
            },
            Token::Word(_) | Token::Number(_) | Token::Sign(_) | Token::End => None,
        };
        let Some(access) = access else {
            let list = if has_list { r#""list", "# } else { "" };
            return Err(self.unexpected(&format!(r#""deny", "read", {list}or "write""#)));
        };
        self.advance()?;
        Ok(access)
    }

    /// Reads one object, or a list of objects. `content` reads an object after its opening brace.
    fn objects(
        &mut self,
        mut content: impl FnMut(&mut Self) -> Result<(), RulesError>,
    ) -> Result<(), RulesError> {
        if !self.take('[')? {
            self.open()?;
            return content(self);
        }
        while !self.take(']')? {
            self.open()?;
            content(self)?;
            self.take(',')?;
        }
        Ok(())
    }

    fn open(&mut self) -> Result<(), RulesError> {
        if self.take('{')? { Ok(()) } else { Err(self.unexpected("'{'")) }
    }

    /// Reads the members of an object, and its closing brace.
    fn members(
        &mut self,
        mut member: impl FnMut(&mut Self) -> Result<(), RulesError>,
    ) -> Result<(), RulesError> {
        while !self.take('}')? {
            member(self)?;
            self.take(',')?;
        }
        Ok(())
    }

    fn take_assignment(&mut self) -> Result<bool, RulesError> {
        Ok(self.take('=')? || self.take(':')?)
    }

    /// Reads a sign if it is the next token.
    fn take(&mut self, sign: char) -> Result<bool, RulesError> {
        let is_next = self.next == Token::Sign(sign);
        if is_next {
            self.advance()?;
        }
        Ok(is_next)
    }

    fn advance(&mut self) -> Result<(), RulesError> {
        self.next = self.lexer.read()?;
        Ok(())
    }

    /// Next token as a keyword. They are compared without regard to case, and JSON quotes them.
    fn keyword(&self) -> String {
        match &self.next {
            Token::Word(word) | Token::Text(word) => word.to_ascii_lowercase(),
            Token::Number(_) | Token::Sign(_) | Token::End => String::new(),
        }
    }

    fn error(&self, text: String) -> RulesError {
        RulesError { line: self.lexer.line(), text }
    }

    /// Error about the next token.
    fn unexpected(&self, expected: &str) -> RulesError {
        self.error(format!("expected {expected}, found {}", self.next))
    }
}

fn find(resources: &[(&str, Resource)], word: &str) -> Option<Resource> {
    let found = resources.iter().find(|(name, _)| *name == word);
    found.map(|(_, resource)| *resource)
}

/// Names of all resources, for messages.
fn resources() -> String {
    let names = |resources: &[(&'static str, Resource)]| {
        let names: Vec<_> = resources.iter().map(|(name, _)| *name).collect();
        names.join(", ")
    };
    format!("a resource ({}, each also with _prefix, {})", names(&NAMED), names(&UNNAMED))
}
