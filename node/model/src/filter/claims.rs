//! Selectors on the claims of a JWT, some of which may be missing.

use serde_json::Value;

use super::{Evaluation, Expr, Filter, Match, Scalar, Test};

impl Filter {
    /// Compares a missing entry of a map as an empty text, while `in` still tells whether the map has it.
    /// Otherwise `value.team != ""` would select a JWT without that claim.
    pub fn with_missing_as_empty(self) -> Self {
        Self { expr: with_missing_as_empty(self.expr), ..self }
    }

    /// True if any comparison reads the entry `name` of the map `map`, or asks whether it is there.
    pub fn uses_entry(&self, map: &str, name: &str) -> bool {
        uses_entry(&self.expr, map, name)
    }

    /// Entries that the comparisons read, each as its map and its name.
    pub fn entries(&self) -> Vec<(&str, &str)> {
        self.comparisons().into_iter().filter_map(|(comparison, _)| entry(comparison)).collect()
    }

    /// Entries of which the selector excludes some values, without ever asking whether they are there or empty.
    pub fn entries_excluded_blindly(&self) -> Vec<(&str, &str)> {
        let (of_presence, of_values): (Vec<_>, Vec<_>) = self
            .comparisons()
            .into_iter()
            .partition(|(it, _)| it.path.len() == 1 || matches!(it.test, Test::Empty));
        let asked: Vec<_> = of_presence.into_iter().filter_map(|(comparison, _)| entry(comparison)).collect();
        let excluding = of_values.into_iter().filter(|(_, is_negated)| *is_negated);
        excluding.filter_map(|(comparison, _)| entry(comparison)).filter(|it| !asked.contains(it)).collect()
    }

    /// All comparisons, each with true if it is negated, by itself or by a `not` around it.
    fn comparisons(&self) -> Vec<(&Match, bool)> {
        let (mut comparisons, mut unread) = (Vec::new(), vec![(&self.expr, false)]);
        while let Some((expr, is_negated)) = unread.pop() {
            match expr {
                Expr::Any(parts) | Expr::All(parts) => unread.extend(parts.iter().map(|it| (it, is_negated))),
                Expr::Not(inner) => unread.push((inner, !is_negated)),
                Expr::Match(comparison) => comparisons.push((comparison, comparison.negated != is_negated)),
            }
        }
        comparisons
    }

    /// Result for all holders, if it is the same because no holder has the entries for which `is_missing` is true.
    /// `of_nobody` is a holder without any entry.
    pub fn result_for_all(&self, is_missing: &dyn Fn(&str, &str) -> bool, of_nobody: &Value) -> Option<bool> {
        result_for_all(&self.expr, &|comparison| {
            let (map, name) = entry(comparison)?;
            is_missing(map, name).then(|| {
                Evaluation { steps_left: usize::MAX }.compare(comparison, &comparison.path, of_nobody)
            })
        })
    }
}

/// Map and name of the entry that a comparison reads.
fn entry(comparison: &Match) -> Option<(&str, &str)> {
    match (&comparison.path[..], &comparison.test) {
        ([map], Test::Contains(name)) | ([map, name], _) => Some((map, name)),
        _ => None,
    }
}

fn result_for_all(expr: &Expr, of_comparison: &dyn Fn(&Match) -> Option<bool>) -> Option<bool> {
    // One part with the deciding result is enough. Otherwise all parts must be known.
    let combined = |parts: &[Expr], deciding: bool| {
        let results: Vec<_> = parts.iter().map(|part| result_for_all(part, of_comparison)).collect();
        let is_known = results.iter().all(Option::is_some);
        if results.contains(&Some(deciding)) { Some(deciding) } else { is_known.then_some(!deciding) }
    };
    match expr {
        Expr::Any(parts) => combined(parts, true),
        Expr::All(parts) => combined(parts, false),
        Expr::Not(inner) => result_for_all(inner, of_comparison).map(|result| !result),
        Expr::Match(comparison) => of_comparison(comparison),
    }
}

fn uses_entry(expr: &Expr, map: &str, name: &str) -> bool {
    match expr {
        Expr::Any(parts) | Expr::All(parts) => parts.iter().any(|part| uses_entry(part, map, name)),
        Expr::Not(inner) => uses_entry(inner, map, name),
        Expr::Match(Match { path, test: Test::Contains(key), .. }) if *path == [map] => key == name,
        // `value is empty` depends on each entry.
        Expr::Match(Match { path, .. }) => *path == [map] || *path == [map, name],
    }
}

fn with_missing_as_empty(expr: Expr) -> Expr {
    let each = |parts: Vec<Expr>| parts.into_iter().map(with_missing_as_empty).collect();
    match expr {
        Expr::Any(parts) => Expr::Any(each(parts)),
        Expr::All(parts) => Expr::All(each(parts)),
        Expr::Not(inner) => Expr::Not(Box::new(with_missing_as_empty(*inner))),
        Expr::Match(comparison) => {
            let (true, [map, name]) = (passes_only_if_present(&comparison.test), &comparison.path[..]) else {
                return Expr::Match(comparison);
            };
            let presence = Expr::Match(Match {
                path: vec![map.clone()],
                test: Test::Contains(name.clone()),
                negated: !comparison.negated,
            });
            if comparison.negated {
                Expr::All(vec![presence, Expr::Match(comparison)])
            } else {
                Expr::Any(vec![presence, Expr::Match(comparison)])
            }
        }
    }
}

/// True for a test that an empty text passes and a missing entry fails.
fn passes_only_if_present(test: &Test) -> bool {
    match test {
        Test::Equal(value) => *value == Scalar::Text(String::new()),
        Test::Matches(pattern) => pattern.regex.is_match(""),
        Test::Empty | Test::Contains(_) => false,
    }
}
