//! Program with all fuzz targets. It takes the arguments of libFuzzer, and `SPINE_FUZZ_TARGET` names the
//! target. With a file as its argument, it repeats that input.

#![no_main]

use std::sync::LazyLock;

use spine_fuzz::Target;

static TARGET: LazyLock<&Target> = LazyLock::new(spine_fuzz::prepare);

libfuzzer_sys::fuzz_target!(init: LazyLock::force(&TARGET), |input: &[u8]| {
    (TARGET.run)(input);
});
