//! Code that compiled with an earlier release still compiles. `docs/embedding.md` states what is promised.
//!
//! `tests/public_items/generate.py` has written a program for each release, which uses all its public items.
//! The compiler is the test: an error in such a program shows the old path or signature, which must work
//! again. Keep a moved or renamed item with `pub use` or an alias, and add a function instead of changing
//! one.

use spine_tests::release;

#[allow(warnings, clippy::all, clippy::pedantic, reason = "generated, and never run")]
mod of_0_4_0 {
    include!("../public_items/0.4.0.rs.in");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "generated, and never run")]
mod of_0_5_0 {
    include!("../public_items/0.5.0.rs.in");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "generated, and never run")]
mod of_0_6_0 {
    include!("../public_items/0.6.0.rs.in");
}

#[test]
fn each_release_since_0_4_0_has_its_program() {
    let own = include_str!("public_items.rs");
    let releases = release::all().into_iter().skip_while(|release| release.version != "0.4.0");
    for release in releases {
        let line = format!("include!(\"../public_items/{}.rs.in\");", release.version);
        assert!(own.contains(&line), "run generate.py in a checkout of {}, and add {line}", release.version);
    }
}
