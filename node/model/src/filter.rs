//! Filters: boolean expressions on the elements of a list, with Consul's syntax.
//!
//! An expression is parsed once into a tree, with limits on its length, its depth and the size of its regular
//! expressions. It is checked against the [`Fields`] of the listed elements, so that a misspelt selector is
//! an error even if the list is empty. The tree is then evaluated on the JSON form of each element
//! ([`wire`](crate::wire)). This is the form that a client of Consul's API receives, so the two can't differ.
//!
//! Regular expressions are the costly part. They are compiled before the tree is made (`patterns`). For a
//! request that is a step of its own ([`ScannedFilter`]), which a server does after a check of the credential
//! and on another thread. The evaluation counts its steps.

mod claims;
mod eval;
mod fields;
mod lex;
mod parse;
mod patterns;
mod request;
mod subset;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use serde::Serialize;

use self::{eval::Evaluation, lex::Token, patterns::Pattern};
pub use self::{
    fields::{
        CATALOG_SERVICE, CHECK, ENDPOINT, Field, Fields, JWT_IDENTITY, KUBERNETES_IDENTITY, NODE, SERVICE,
    },
    parse::parse_bool,
    request::{Cancellation, RequestFilter, ScannedFilter, TooManySteps},
    subset::SubsetFilter,
};
use crate::limits;

/// Compiled filter.
#[derive(Debug)]
pub struct Filter {
    expr: Expr,
    /// Steps for all further elements of a request. `None` for a stored filter, whose result is never an
    /// error.
    steps_left: Option<Arc<AtomicUsize>>,
}

/// Error in a filter expression, as a text for its author.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FilterError(pub String);

impl Filter {
    /// Compiles a client's expression for elements with these fields. It may take some tenths of a second, so
    /// the caller checks the client's rights first, and uses another thread.
    pub fn compile(text: &str, fields: &'static Fields) -> Result<Self, FilterError> {
        let (tokens, texts) = tokens_of(text)?;
        Ok(Self { expr: parse::parse(&tokens, &patterns::compile(&texts)?, fields)?, steps_left: None })
    }

    /// Compiles an expression that is stored in the state. Its regular expressions are kept for the next
    /// call.
    pub fn compile_stored(text: &str, fields: &'static Fields) -> Result<Self, FilterError> {
        let (tokens, texts) = tokens_of(text)?;
        Ok(Self {
            expr: parse::parse(&tokens, &patterns::compile_stored(&texts)?, fields)?,
            steps_left: None,
        })
    }

    /// Returns true if the expression is true for an element.
    pub fn holds(&self, element: &impl Serialize) -> bool {
        let shared = self.steps_left.as_deref();
        let steps_left = shared.map_or(usize::MAX, |steps| steps.load(Ordering::Relaxed));
        let mut evaluation = Evaluation { steps_left };
        // An element that has no JSON form can't be listed either.
        let holds = steps_left > 0
            && serde_json::to_value(element).is_ok_and(|element| evaluation.holds(&self.expr, &element));
        if let Some(shared) = shared {
            // The request may have been cancelled meanwhile.
            shared.fetch_min(evaluation.steps_left, Ordering::Relaxed);
        }
        holds
    }
}

/// Tokens of an expression, and the texts of its regular expressions.
fn tokens_of(text: &str) -> Result<(Vec<Token>, Vec<String>), FilterError> {
    if text.len() > limits::FILTER_BYTES_MAX {
        let limit = limits::FILTER_BYTES_MAX;
        return Err(FilterError(format!(
            "the expression is {} bytes long, at most {limit} are allowed",
            text.len()
        )));
    }
    let tokens = lex::tokens(text)?;
    let texts = patterns::texts(&tokens)?;
    Ok((tokens, texts))
}

/// Expression tree.
#[derive(Debug)]
enum Expr {
    Any(Vec<Expr>),
    All(Vec<Expr>),
    Not(Box<Expr>),
    Match(Match),
}

/// Comparison of one field.
#[derive(Debug)]
struct Match {
    /// Path to the field.
    path: Vec<String>,
    test: Test,
    /// `!=`, `is not`, `not in`, `not contains`, `not matches`.
    negated: bool,
}

/// Test of a field's value.
#[derive(Debug)]
enum Test {
    Equal(Scalar),
    Empty,
    /// True for an element of a list, a key of a map, or a part of a text.
    Contains(String),
    Matches(Arc<Pattern>),
}

/// Value to compare with, of the field's type.
#[derive(Debug, PartialEq)]
enum Scalar {
    Text(String),
    Number(i64),
    Bool(bool),
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::limits;

    fn endpoint() -> serde_json::Value {
        json!({
            "Node": {"Node": "n1", "Address": "10.0.0.1", "Meta": {"rack": "a"}, "TaggedAddresses": {}},
            "Service": {
                "ID": "web-1", "Service": "web", "Tags": ["v1", "blue"], "Port": 80, "EnableTagOverride": false,
                "Meta": {"version": "2", "dotted.key": "x"}, "Address": "",
                "TaggedAddresses": {"lan": {"Address": "10.0.0.1", "Port": 80}},
                "Weights": {"Passing": 10, "Warning": 1},
            },
            "Checks": [
                {"CheckID": "serfHealth", "Status": "passing", "Name": "Serf", "ServiceTags": []},
                {"CheckID": "service:web-1", "Status": "critical", "Name": "Web", "ServiceTags": ["v1"]},
            ],
        })
    }

    #[test]
    fn true_expressions_match() {
        for text in [
            r#"Service.Service == "web""#,
            "Service.Service==web",
            "Service.Service == `web`",
            "Service.Port == 80",
            "Service.Port != 81",
            "Service.EnableTagOverride == false",
            "Service.EnableTagOverride != true",
            "v1 in Service.Tags",
            r#""v1" in Service.Tags"#,
            "v3 not in Service.Tags",
            "Service.Tags contains blue",
            "Service.Tags not contains green",
            "version in Service.Meta",
            "Service.Meta contains version",
            "eb in Service.Service",
            "Service.Meta.version == 2",
            r#"Service.Meta["dotted.key"] == x"#,
            r#""/Service/Meta/version" == "2""#,
            r#""/Service/Meta/dotted.key" is not empty"#,
            "Service.Meta.absent != 1",
            "not Service.Meta.absent == 1",
            "Service.Meta.absent is empty",
            "Service.Meta is not empty",
            "Node.TaggedAddresses is empty",
            "Service.TaggedAddresses.lan.Port == 80",
            "Service.Weights.Passing == 10",
            r#"Service.Service matches "^w.b$""#,
            "Service.Service not matches `^x`",
            "Service.Meta.absent not matches x",
            // If a path crosses a list, one matching element is enough.
            "Checks.Status == passing",
            "Checks.Status == critical",
            "Checks.Status != critical",
            "v1 in Checks.ServiceTags",
            "not (Checks.Status == warning)",
            "Service.Port == 1 or Service.Port == 80 and Service.Service == web",
            "(Service.Port == 1 or Service.Port == 80) and not Service.Service == db",
            "not not Service.Port == 80",
            "  Service.Port\n==\t80  ",
        ] {
            let filter = Filter::compile(text, &ENDPOINT).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(filter.holds(&endpoint()), "{text}");
            let opposite = Filter::compile(&format!("not ({text})"), &ENDPOINT).unwrap();
            assert!(!opposite.holds(&endpoint()), "not ({text})");
        }
    }

    #[test]
    fn false_expressions_do_not_match() {
        for text in [
            "Service.Service == Web",
            "Service.Meta.absent == 2",
            "Service.Meta.absent matches ``",
            "absent in Service.Meta",
            "v3 in Service.Tags",
            "Checks.Status == warning",
            "Service.Address is not empty",
            "Service.Port == 80 and Service.Port == 81",
        ] {
            let filter = Filter::compile(text, &ENDPOINT).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(!filter.holds(&endpoint()), "{text}");
        }
    }

    #[test]
    fn invalid_expressions_are_rejected() {
        let deep = format!("{}Service.Port == 80{}", "(".repeat(1_000), ")".repeat(1_000));
        let nots = format!("{}Service.Port == 80", "not ".repeat(1_000));
        let long = format!("Service.ID == `{}`", "x".repeat(limits::FILTER_BYTES_MAX));
        let regexes = vec!["Service.ID matches x"; limits::FILTER_REGEXES_MAX + 1].join(" or ");
        for text in [
            "",
            " ",
            "Service",
            "Service.Port",
            "Service.Port ==",
            "Service.Port == == 80",
            "Service.Port == 80 and",
            "Service.Port == 80 Service.Port",
            "Service.Port == 80)",
            "(Service.Port == 80",
            "Service.Port == eighty",
            "Service.Port = 80",
            "Service.Port is full",
            "Service.Port is empty",
            "Service.Port contains 8",
            "Service.Tags == v1",
            "Service.Meta == v1",
            "Service.EnableTagOverride == yes",
            "Service.Service == \"web",
            "Service.Service == `web",
            "Service.Service matches `(`",
            r"Service.Service matches `(?=x)`",
            r"Service.Service matches `\pL{1000}{1000}`",
            "Service.Nothing == 1",
            "service.Port == 80",
            "Nothing == 1",
            "Service.Port.More == 1",
            "Service.CreateIndex == 1",
            "Checks == 1",
            "Service.Meta.a.b == 1",
            "Service.Meta[version] == 1",
            r#"Service.Meta["version" == 1"#,
            "\"v1\" == Service.Tags",
            "AND",
            "not",
            "Service.Port == 80 AND Service.Port == 80",
            "\u{e9}\u{e9} == 1",
            &deep,
            &nots,
            &long,
            &regexes,
        ] {
            assert!(Filter::compile(text, &ENDPOINT).is_err(), "{text}");
        }
    }
}
