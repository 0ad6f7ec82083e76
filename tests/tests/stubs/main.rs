//! Stubs that are generated for other languages, and the manual's recipes with them.
//!
//! The commands are taken from `docs/programming.md`, so the page has what is tested.

mod generate;
mod recipes;

/// Contents of the page's code blocks in one language.
fn blocks_of_page(language: &str) -> Vec<&'static str> {
    let blocks = include_str!("../../../docs/programming.md").split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}
