#!/usr/bin/env bash
# Fuzzes the decoders with libFuzzer, and adds the inputs that reach new code to crates/testing/fuzz/corpus. It needs a C++ compiler.
#
#   scripts/fuzz.sh [SECONDS [TARGET...]]      (default: 60 seconds for each file of the corpus)
#
# An input that makes a target fail is added too, so the ordinary tests fail until the decoder is fixed.
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/.."

corpus=crates/testing/fuzz/corpus seconds=${1:-60} failed=0
targets=${*:2}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Only the test programs that name a selected target are built. One without any target lacks libFuzzer, and does not link.
programs=(-p fuzz --lib)
for target in ${targets:=$(basename -s .txt "$corpus"/*.txt)}; do
    [[ -f $corpus/$target.txt ]] || { echo "fuzz.sh: no such target: $target" >&2; exit 2; }
    while IFS=/ read -r _ _ package directory program _; do
        programs+=(-p "$package")
        [[ $directory != tests ]] || programs+=(--test "${program%.rs}")
    done < <(grep -rl --include '*.rs' 'fuzz::target' crates | xargs grep -lF "\"$target\"")
done

tests=$(RUSTC_WORKSPACE_WRAPPER="$PWD/scripts/rustc-fuzz.sh" cargo test --locked --no-run --message-format json-render-diagnostics \
    "${programs[@]}" --features fuzz/guided |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')

for target in $targets; do
    folder=$work/$target
    mkdir "$folder"
    # Without counters, an input is only new if it takes a new branch. That keeps the corpus small.
    export QUORATE_FUZZ=$folder QUORATE_FUZZ_FLAGS="-max_total_time=$seconds -timeout=10 -use_counters=0 -artifact_prefix=$folder/new/"
    for test in $tests; do
        # The other targets get no inputs, so their tests may fail.
        "$test" changed_ --nocapture --test-threads 1 >"$folder/log" 2>&1 || true
        [[ ! -d $folder/new ]] || break
    done
    # Long inputs would fill the repository. Those that failed have a dash in their names.
    find "$folder" -path "$folder/new/*" -size +1k ! -name '*-*' -delete
    inputs=("$folder"/new/*)
    for input in "${inputs[@]}"; do
        base64 --wrap 0 "$input"
        echo
    done | LC_ALL=C sort --unique --output "$corpus/$target.txt" - "$corpus/$target.txt"
    if runs=$(grep '^Done ' "$folder/log"); then
        printf '%-20s %s, %d new inputs\n' "$target" "$runs" "${#inputs[@]}"
    else
        printf '%-20s FAILED\n' "$target"
        grep -v '^#' "$folder/log" | tail -n 40
        failed=1
    fi
done
exit "$failed"
