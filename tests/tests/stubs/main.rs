//! Stubs that are generated for other languages, and the manual's recipes with them.
