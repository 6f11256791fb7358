#!/usr/bin/env bash
# Writes crates/testing/conformance/tests/fixtures/keys-VERSION.tar.gz: one prefix in each form of `keys export`.
#
#   scripts/make-keys-fixture.sh BINARY VERSION
#
# Then add it to crates/testing/conformance/tests/suites/key_files/overwrite.rs. It needs root, for a private network.
set -euo pipefail
[[ $# == 2 ]] || { echo 'usage: scripts/make-keys-fixture.sh BINARY VERSION' >&2; exit 2; }
scripts=$(realpath "$(dirname "$0")")
[[ -n ${IS_ISOLATED:-} ]] || IS_ISOLATED=1 exec "$scripts/isolate.sh" "$0" "$@"

binary=$(realpath "$1")
archive=$scripts/../crates/testing/conformance/tests/fixtures/keys-$2.tar.gz
work=$(mktemp -d)
cd "$work"
export QUORATE_ETCDCTL_CONF=

"$binary" --data-dir data 2>server.log &
server=$!
trap 'kill $server; wait $server || true; rm -r "$work"' EXIT

put() { "$binary" etcdctl --command-timeout 60s put "pods/$1" "$2" >/dev/null; }
until "$binary" etcdctl endpoint health &>/dev/null; do
    kill -0 $server
    sleep 0.1
done
put db folder
put db/host db1
put "$(printf 'n%.0s' {1..300})" long-name
put text $'one\ntwo\n'

for target in export export.json export.yaml; do
    "$binary" keys export pods/ "$target"
done
tar --create --gzip --xattrs --file "$archive" export export.json export.yaml
