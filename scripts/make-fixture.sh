#!/usr/bin/env bash
# Lets a released binary write the data that every later version must open, as crates/testing/conformance/tests/fixtures/RELEASE.tar.gz:
#
#   scripts/make-fixture.sh BINARY RELEASE
#
#   data/                  a member's data directory after `kill -9`: a compressed segment, a plain one, and entries that only the WAL has
#   backups/               its backup repository: two full backups and the log, up to the last write
#   agent/                 the cache of an agent
#   export, export.json, export.yaml   the keys below pods/, from `keys export`
#   trial/                 the directory of a trial of that member, without its last writes
#   member.txt, agent.txt  what the binary served: a line `METHOD PATH BODY`, then a line with the response, and so on
#
# RELEASE is a name in scripts/releases.txt. It needs curl, ip and util-linux.
set -euo pipefail
[[ $# == 2 ]] || { echo 'usage: scripts/make-fixture.sh BINARY RELEASE' >&2; exit 2; }

# In a network namespace of its own and without the caller's variables, so that no other server can receive the writes.
if [[ -z ${QUORATE_FIXTURE_NAMESPACE:-} ]]; then
    exec env -i PATH="$PATH" QUORATE_FIXTURE_NAMESPACE=1 unshare --map-root-user --net --mount --uts "$0" "$@"
fi
ip link set lo up
hostname fixture

binary=$(realpath "$1")
fixture=$(realpath "$(dirname "$0")/..")/crates/testing/conformance/tests/fixtures/$2.tar.gz
[[ ! -e $fixture ]] || { echo "make-fixture.sh: $fixture exists, and the fixture of a release never changes" >&2; exit 1; }
# The member records the path of its backups, which must not depend on this machine.
work=/srv
mount -t tmpfs fixture "$work"
trap 'jobs -p | xargs -r kill -9; wait' EXIT
mkdir "$work/fixture"
cd "$work/fixture"
member=http://127.0.0.1:2379 catalog=http://127.0.0.1:8500

etcdctl() { "$binary" etcdctl --endpoints "$member" "$@" >/dev/null; }
http() { curl --silent --fail --max-time 30 "$@"; }
v2() { http -X PUT "$member/v2/$1" "${@:2}" >/dev/null; }

wait_for() {
    for _ in {1..600}; do
        "$@" >/dev/null 2>&1 && return
        sleep 0.2
    done
    echo "make-fixture.sh: timed out: $*" >&2
    tail -n 20 "$work"/*.log >&2
    exit 1
}

start_member() {
    "$binary" --name fixture --data-dir data --enable-v2 --bcrypt-cost 4 --backup-url "file://$PWD/backups" "$@" 2>>"$work/member.log" &
    member_pid=$!
    wait_for etcdctl endpoint health
}

# grant ID: a lease that outlives any test.
grant() { http "$member/v3/lease/grant" -d "{\"ID\":$1,\"TTL\":100000}" >/dev/null; }
# The header of format version 3, or the start of a Zstandard frame in version 2.
has_compressed_segment() { LC_ALL=C grep -qaP 'QRTSEGMT\x03|\x28\xb5\x2f\xfd' data/member/store/*.seg; }
has_full_backup() { http "$member/metrics" | grep '^quorate_backup_bases_total [1-9]'; }
has_two_leases() { "$binary" etcdctl --endpoints "$member" lease list | grep -x 'found 2 leases'; }
is_backed_up() { http "$member/metrics" | grep -x 'quorate_backup_restorable_age_seconds 0'; }

# record SERVER METHOD PATH [BODY]
record() {
    local response
    response=$(http -X "$2" "$1$3" ${4:+--data "$4"})
    printf '%s %s %s\n%s\n' "$2" "$3" "${4:-}" "$response"
}

start_member
wait_for has_full_backup
grant 1
etcdctl put a 1
etcdctl put deleted 1
etcdctl put services/web/1 10.0.0.1:80 --lease 1
etcdctl put services/db/1 '{"Addr":"10.0.0.3:5432","Tags":["blue"],"Weight":3,"Metadata":{"zone":"a"}}'
for number in {10..29}; do
    etcdctl put "pods/$number" "$(printf "{\"pod\":$number,\"container\":%d}," {1..50})"
done
etcdctl user add root:secret
etcdctl user grant-role root root
etcdctl user add ann:secret
etcdctl role add reader
etcdctl role grant-permission reader read pods/ --prefix
etcdctl user grant-role ann reader
v2 keys/dir/old -d value=1
v2 keys/dir/expiring -d value=2 -d ttl=2000000000
v2 keys/services/web/2 -d value=10.0.0.2:80
v2 auth/users/bob -d '{"user":"bob","password":"secret"}'
# A segment is sealed at 24 MiB. The filler is compacted away, which keeps the fixture small.
for _ in {1..28}; do
    head -c 1000000 /dev/zero | tr '\0' x | etcdctl put filler
done
etcdctl del filler
etcdctl del deleted
compacted=$(http "$member/v3/kv/range" -d '{"key":"YQ=="}' | grep -oP '"revision":"\K\d+')
etcdctl compaction --physical "$compacted"
etcdctl defrag
wait_for has_compressed_segment
etcdctl put a 2
kill "$member_pid"
wait "$member_pid" || true

# The short interval makes a second full backup due, which has all of the above.
start_member --backup-interval 1s
wait_for has_full_backup
kill "$member_pid"
wait "$member_pid" || true

start_member
"$binary" trial --once --endpoints "$member" --dir trial >>"$work/trial.log" 2>&1
grant 2
etcdctl put a 3
etcdctl del pods/10
etcdctl user add late:secret
v2 keys/dir/late -d value=3
"$binary" service drain web 1 --force --reason maintenance --endpoints "$member" >/dev/null
for target in export export.json export.yaml; do
    "$binary" keys export pods/ "$target" --endpoints "$member" >/dev/null
done
etcdctl put late in-the-log --lease 2

"$binary" agent --endpoints "$member" --data-dir agent 2>"$work/agent.log" &
agent_pid=$!
wait_for grep 10.0.0.1 agent/services.copy
wait_for grep 10.0.0.2 agent/services.copy
record $catalog GET /services >agent.txt
kill "$agent_pid"
wait "$agent_pid"
# The agent's lease and record would vanish during a test, and so change the responses below.
wait_for has_two_leases
wait_for "$binary" host forget fixture --endpoints "$member"

all='"key":"AA==","range_end":"AA=="'
{
    record $member POST /v3/kv/range "{$all}"
    record $member POST /v3/kv/range "{$all,\"revision\":$compacted}"
    record $member POST /v3/maintenance/hashkv '{}'
    record $member POST /v3/lease/leases '{}'
    record $member POST /v3/lease/timetolive '{"ID":1,"keys":true}'
    record $member POST /v3/lease/timetolive '{"ID":2,"keys":true}'
    record $member POST /v3/auth/user/list '{}'
    record $member POST /v3/auth/user/get '{"name":"ann"}'
    record $member POST /v3/auth/role/get '{"role":"reader"}'
    record $member GET '/v2/keys/?recursive=true&sorted=true'
    record $member GET /v2/auth/users
} >member.txt
wait_for is_backed_up
kill -9 "$member_pid"
wait "$member_pid" 2>/dev/null || true

"$binary" backup verify --from "file://$PWD/backups"
# The WAL is preallocated. Holes in place of its zeros leave the content as it is, and unpack faster.
find data/member/wal -type f -exec fallocate --dig-holes {} \;
tar --create --sparse --sort name --owner 0 --group 0 --numeric-owner -- * | gzip --best --no-name >"$fixture"
ls -l "$fixture"
