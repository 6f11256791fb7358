#!/usr/bin/env bash
# Makes a released binary write the data of enrolled application hosts, as
# crates/testing/conformance/tests/fixtures/RELEASE-agents.tar.gz:
#
#   scripts/make-agents-fixture.sh BINARY RELEASE
#
#   m/           the directory of `quorate init --dir`
#   app11/       the directory of a host in the group apps, after `kill -9`. Only its journal has
#                the instance of `late`, and the deletion of the instance of `gone`. It registers
#                `kept` from a file that has become invalid, and `local` through its local API,
#                and owns the key services/owned/1
#   app12/       a revoked host of that group
#   app13/       a host of the revoked group `closed`
#   app14/       a drained host of the group apps, whose agent was stopped
#   app15/       a host whose instance of `withdrawn` has failed its check after the member's end.
#                Its cache has that instance as passing
#   rendered/    a template, its file and the record of the instances in that file
#   GROUP.token  the token that enrolled the hosts of each group
#
# The keys are created for the fixture and protect nothing. It needs curl, ip and util-linux.
set -euo pipefail
die() { echo "make-agents-fixture.sh: $*" >&2; exit 1; }
[[ $# == 2 ]] || die 'usage: scripts/make-agents-fixture.sh BINARY RELEASE'

# Private namespaces keep other servers out, and this machine's paths and name too.
if [[ -z ${QUORATE_FIXTURE_NAMESPACE:-} ]]; then
    exec env -i PATH="$PATH" QUORATE_FIXTURE_NAMESPACE=1 unshare --map-root-user --net --mount --uts "$0" "$@"
fi
binary=$(realpath "$1")
fixture=$(realpath "$(dirname "$0")/..")/crates/testing/conformance/tests/fixtures/$2-agents.tar.gz
[[ ! -e $fixture ]] || die "$fixture exists, and the fixture of a release never changes"
ip link set lo up
hostname fixture
mount -t tmpfs fixture /srv
mkdir /srv/fixture
cd /srv/fixture
if [[ -e /etc/machine-id ]]; then
    echo 0123456789abcdef0123456789abcdef >/srv/machine-id
    mount --bind /srv/machine-id /etc/machine-id
fi

log=/srv/log
trap '[[ $? == 0 ]] || tail -n 20 "$log" >&2; jobs -p | xargs -r kill -9; wait' EXIT

wait_for() {
    local deadline=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || die "timed out: $*"
        sleep 0.2
    done
}

admin() { QUORATE_ETCDCTL_CONF=$PWD/m/etcdctl.conf "$binary" "$@" 2>>"$log"; }

is_listed() { admin "${@:2}" | grep "$1"; }

# enroll NUMBER GROUP [FLAG...]
enroll() {
    "$binary" join - --dir "app$1" --name "app$1" --address "127.0.0.$1" "${@:3}" <"$2.token" >>"$log" 2>&1 &
    wait_for grep -r 10.0.0.2 "app$1" --include services.copy
}

"$binary" init --dir m --address 127.0.0.1 --client-port 12379 --peer-port 12380 >>"$log" 2>&1 &
member=$!
wait_for grep 'is ready' "$log"
admin etcdctl put services/web/1 10.0.0.1:80
admin etcdctl put services/gone/1 10.0.0.2:80
for group in apps closed; do admin token create --agent $group --service '*' --ttl 30d >$group.token; done
enroll 11 apps --set allow-users=root --set listen-socket=app11/agent.sock
enroll 12 apps
enroll 13 closed
admin cert revoke --host app12 --keep-token
admin cert revoke --group closed

enroll 14 apps
echo '{name: drained, address: 10.0.0.4:80}' >app14/services.d/drained.yaml
wait_for is_listed passing service list drained
admin host drain app14 --reason maintenance
kill $!
wait $!

echo '{name: kept, address: 10.0.0.5:80}' >app11/services.d/kept.yaml
wait_for grep 10.0.0.5 app11/service-files.saved
echo '{name: kept, address: 10.0.0.5:80, unknown-field: 1}' >app11/services.d/kept.yaml
curl --silent --show-error --fail --unix-socket app11/agent.sock -X PUT localhost/local/services \
    -d '{"name": "local", "address": "10.0.0.6:80"}' >>"$log"
QUORATE_ETCDCTL_CONF=$PWD/app11/agent.conf "$binary" etcdctl put services/owned/1 10.0.0.7:80
wait_for is_listed '"instance_count":2' host list app11 --problems -w json
wait_for grep 'invalid":{"' app11/service-files.saved

enroll 15 apps
echo '{name: withdrawn, address: 127.0.0.1:12379, check: tcp, check-interval: 1s}' >app15/services.d/withdrawn.yaml
wait_for is_listed passing service list withdrawn

mkdir rendered
echo '{{ service("web")[0].address }} {{ service("gone")[0].address }}' >rendered/source
admin template rendered/source rendered/file --once

admin etcdctl del services/gone/1
admin etcdctl put services/late/1 10.0.0.3:80
wait_for grep -r 10.0.0.3 app11 --include services.journal
wait_for grep -r 10.0.0.3 app15 --include services.journal
kill -9 $member
wait $member 2>/dev/null || true
wait_for grep services/withdrawn app15/withdrawn.json
jobs -p | xargs kill -9
wait 2>/dev/null

find . -type s -delete
# The WAL is preallocated. Holes in place of its zeros leave the content as it is, and unpack faster.
find . -type f -size +64k -exec fallocate --dig-holes {} \;
tar --create --sparse --sort name --owner 0 --group 0 --numeric-owner -- * | gzip --best --no-name >"$fixture"
ls -l "$fixture"
