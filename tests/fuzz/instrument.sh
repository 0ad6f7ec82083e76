#!/bin/sh
# Cargo's RUSTC_WORKSPACE_WRAPPER for `cargo x fuzz`: adds libFuzzer's counters to our own crates. Third-party crates
# don't pass it, so other builds share them. Cargo doesn't notice a change of this file: run `cargo clean` after one.
case "$CARGO_CRATE_NAME" in
# Cargo's questions to the compiler, programs without libFuzzer, and generated code.
"" | build_script_* | *_proto) exec "$@" ;;
esac
exec "$@" -Copt-level=1 -Cdebug-assertions=on -Coverflow-checks=on -Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares
