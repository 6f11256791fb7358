#!/bin/sh
# Called by cargo in the place of rustc for the crates of this workspace, and no others: see fuzz.sh.
case ${CARGO_CRATE_NAME:-} in
    '' | build_script_* | protobuf_build | fuzz) exec "$@" ;;
esac
exec "$@" -C debuginfo=0 -C passes=sancov-module -C llvm-args=-sanitizer-coverage-level=3 -C llvm-args=-sanitizer-coverage-inline-8bit-counters \
    -C llvm-args=-sanitizer-coverage-pc-table -C llvm-args=-sanitizer-coverage-trace-compares
