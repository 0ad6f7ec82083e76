//! Syntax of regular expressions that the crate `regex` has, but not Envoy's RE2.

use regex_syntax::ast::{
    self, AssertionKind, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags, FlagsItemKind, GroupKind,
    HexLiteralKind, Literal, LiteralKind, RepetitionKind,
    RepetitionRange::{AtLeast, Bounded, Exactly},
    Span,
};

/// Greatest product of nested counted repetitions in RE2.
const REPETITIONS: u32 = 1_000;

/// First part of a valid expression that RE2 rejects, or reads differently.
pub(super) fn foreign_part(pattern: &str) -> Option<&str> {
    let tree = ast::parse::Parser::new().parse(pattern).ok()?;
    let Span { start, end } = ast::visit(&tree, Checker { repetitions: Vec::new() }).err()?;
    pattern.get(start.offset..end.offset)
}

struct Checker {
    /// Product of the counts at each enclosing repetition.
    repetitions: Vec<u32>,
}

impl ast::Visitor for Checker {
    type Output = ();
    type Err = Span;

    fn visit_pre(&mut self, tree: &Ast) -> Result<(), Span> {
        let is_known = match tree {
            Ast::Literal(literal) => is_known_literal(literal),
            Ast::Flags(set) => are_known_flags(&set.flags),
            Ast::Group(group) => match &group.kind {
                GroupKind::CaptureIndex(_) => true,
                GroupKind::CaptureName { name, .. } => {
                    name.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
                }
                GroupKind::NonCapturing(flags) => are_known_flags(flags),
            },
            Ast::Assertion(assertion) => matches!(
                assertion.kind,
                AssertionKind::StartLine
                    | AssertionKind::EndLine
                    | AssertionKind::StartText
                    | AssertionKind::EndText
                    | AssertionKind::WordBoundary
                    | AssertionKind::NotWordBoundary
            ),
            Ast::Repetition(repetition) => {
                let count = match repetition.op.kind {
                    RepetitionKind::Range(Exactly(count) | AtLeast(count) | Bounded(_, count)) => {
                        count.max(1)
                    }
                    _ => 1,
                };
                let product = count.saturating_mul(*self.repetitions.last().unwrap_or(&1));
                self.repetitions.push(product);
                product <= REPETITIONS && !matches!(*repetition.ast, Ast::Repetition(_))
            }
            _ => true,
        };
        is_known.then_some(()).ok_or(*tree.span())
    }

    fn visit_post(&mut self, tree: &Ast) -> Result<(), Span> {
        if let Ast::Repetition(_) = tree {
            self.repetitions.pop();
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Span> {
        let is_known = match item {
            ClassSetItem::Literal(literal) => is_known_literal(literal),
            ClassSetItem::Range(range) => is_known_literal(&range.start) && is_known_literal(&range.end),
            ClassSetItem::Bracketed(_) => false,
            _ => true,
        };
        is_known.then_some(()).ok_or(*item.span())
    }

    fn visit_class_set_binary_op_pre(&mut self, operation: &ClassSetBinaryOp) -> Result<(), Span> {
        Err(operation.span)
    }

    fn finish(self) -> Result<(), Span> {
        Ok(())
    }
}

fn is_known_literal(literal: &Literal) -> bool {
    !matches!(&literal.kind, LiteralKind::HexFixed(kind) | LiteralKind::HexBrace(kind) if *kind != HexLiteralKind::X)
}

fn are_known_flags(flags: &Flags) -> bool {
    let is_foreign =
        |kind: &_| matches!(kind, FlagsItemKind::Flag(Flag::IgnoreWhitespace | Flag::CRLF | Flag::Unicode));
    !flags.items.iter().any(|item| is_foreign(&item.kind))
}
