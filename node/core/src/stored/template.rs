//! Texts of query templates, which refer to the name that was asked for: `geo-${name.suffix}`.

use std::sync::Arc;

use regex::Regex;

use super::prepared_query::QueryTarget;

/// Name that was asked for, as the texts of a template refer to it.
pub(super) struct MatchedName<'a> {
    full: &'a str,
    prefix: &'a str,
    /// Groups of the regular expression. The first one is the whole match.
    groups: Vec<&'a str>,
}

/// Part of a text.
#[derive(Debug, PartialEq, Eq)]
enum Part<'a> {
    Text(&'a str),
    Full,
    Prefix,
    Suffix,
    Group(usize),
}

impl<'a> MatchedName<'a> {
    /// Compares a name with a template.
    pub(super) fn new(prefix: &'a str, full: &'a str, regex: Option<&Regex>) -> Self {
        let captures = regex.and_then(|regex| regex.captures(full));
        let groups = captures.iter().flat_map(|captures| captures.iter());
        Self { full, prefix, groups: groups.map(|group| group.map_or("", |group| group.as_str())).collect() }
    }

    /// Checks the references in all texts of a target.
    pub(super) fn check_all(target: &QueryTarget) -> Result<(), String> {
        let mut wrong = None;
        map_texts(target, |text| {
            if let Err(problem) = parse(text) {
                wrong.get_or_insert_with(|| format!("bad format '{text}' in Service: {problem}"));
            }
            text.clone()
        });
        wrong.map_or(Ok(()), Err)
    }

    /// Replaces the references in all texts of a target.
    pub(super) fn expand_all(&self, target: &QueryTarget) -> QueryTarget {
        map_texts(target, |text| self.expand(text).into())
    }

    fn expand(&self, text: &str) -> String {
        // Texts were checked before they were stored.
        let parts = parse(text).unwrap_or_else(|_| vec![Part::Text(text)]);
        let parts = parts.iter().map(|part| match part {
            Part::Text(text) => text,
            Part::Full => self.full,
            Part::Prefix => self.prefix,
            // Names are compared without regard to case, so the prefix may be written differently.
            Part::Suffix => self.full.get(self.prefix.len()..).unwrap_or_default(),
            // As in Consul, a group that doesn't exist is empty.
            Part::Group(number) => self.groups.get(*number).copied().unwrap_or_default(),
        });
        parts.collect()
    }
}

/// Applies a function to all texts of a target.
fn map_texts(target: &QueryTarget, mut change: impl FnMut(&Arc<str>) -> Arc<str>) -> QueryTarget {
    let mut changed = target.clone();
    let failover = &mut changed.failover;
    let texts = [&mut changed.service, &mut changed.near].into_iter();
    let texts = texts
        .chain(&mut changed.tags)
        .chain(changed.node_meta.values_mut())
        .chain(changed.service_meta.values_mut())
        .chain(&mut failover.datacenters);
    for text in texts {
        *text = change(text);
    }
    changed
}

/// Splits a text into its parts. `$${` stands for `${`.
fn parse(text: &str) -> Result<Vec<Part<'_>>, String> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        if rest[..at].ends_with('$') {
            parts.push(Part::Text(&rest[..at - 1]));
            parts.push(Part::Text("${"));
            rest = &rest[at + 2..];
            continue;
        }
        parts.push(Part::Text(&rest[..at]));
        let (reference, after) = rest[at + 2..].split_once('}').ok_or("a reference has no end")?;
        parts.push(parse_reference(reference.trim())?);
        rest = after;
    }
    parts.push(Part::Text(rest));
    Ok(parts)
}

fn parse_reference(reference: &str) -> Result<Part<'_>, String> {
    match reference {
        "name.full" => return Ok(Part::Full),
        "name.prefix" => return Ok(Part::Prefix),
        "name.suffix" => return Ok(Part::Suffix),
        _ => {}
    }
    let group = reference.strip_prefix("match(").and_then(|rest| rest.strip_suffix(')'));
    let number = group.and_then(|number| number.trim().parse().ok());
    number
        .map(Part::Group)
        .ok_or_else(|| format!("'{reference}' must be name.full, name.prefix, name.suffix or match(N)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(text: &str) -> String {
        let regex = Regex::new("^geo-(.*?)-([^-]+?)$").unwrap();
        let name = MatchedName::new("geo-", "Geo-web-eu", Some(&regex));
        let lower = MatchedName::new("geo-", "geo-web-eu", Some(&regex));
        assert_eq!(name.expand("${match(1)}"), "");
        lower.expand(text)
    }

    #[test]
    fn references_are_replaced() {
        for (text, expanded) in [
            ("plain", "plain"),
            ("${name.full}", "geo-web-eu"),
            ("<${name.prefix}|${ name.suffix }>", "<geo-|web-eu>"),
            ("${match(0)} ${match(1)} ${match( 2 )} ${match(3)}.", "geo-web-eu web eu ."),
            ("$${name.full} $5 ${name.suffix}$", "${name.full} $5 web-eu$"),
            ("", ""),
        ] {
            assert_eq!(expand(text), expanded, "{text}");
        }
    }

    #[test]
    fn other_references_are_refused() {
        for text in
            ["${", "${name.full", "${}", "${name}", "${match(x)}", "${match(1) + 1}", "${agent.segment}"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
