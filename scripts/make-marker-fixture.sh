#!/usr/bin/env bash
# Makes a released binary write a witness record and every marker file, as
# crates/testing/conformance/tests/fixtures/RELEASE-markers.tar.gz:
#
#   scripts/make-marker-fixture.sh BINARY RELEASE ETCD_3.5_BINARY [SCENARIO...]
#
# The archive has one directory for each scenario below. Peers use Unix sockets in that directory,
# so a test can start them anywhere. The keys are created for the fixture and protect nothing.
#
# RELEASE is a name in scripts/releases.txt. It needs curl, ip, strace and util-linux.

# shellcheck disable=SC2317,SC2329 # The scenarios are called by name.
set -euo pipefail
die() { echo "make-marker-fixture.sh: $*" >&2; exit 1; }
[[ $# -ge 3 ]] || die 'usage: scripts/make-marker-fixture.sh BINARY RELEASE ETCD_3.5_BINARY [SCENARIO...]'

# Private namespaces keep other servers out, and this machine's paths, name and boot ID too.
if [[ -z ${QUORATE_FIXTURE_NAMESPACE:-} ]]; then
    exec env -i PATH="$PATH" QUORATE_FIXTURE_NAMESPACE=1 unshare --map-root-user --net --mount --uts "$0" "$@"
fi
binary=$(realpath "$1")
etcd=$(realpath "$3")
fixture=$(realpath "$(dirname "$0")/..")/crates/testing/conformance/tests/fixtures/$2-markers.tar.gz
[[ ! -e $fixture ]] || die "$fixture exists, and the fixture of a release never changes"
ip link set lo up
hostname fixture
mount -t tmpfs fixture /srv
echo 00000000-0000-0000-0000-000000000000 >/srv/boot_id
mount --bind /srv/boot_id /proc/sys/kernel/random/boot_id

log=/srv/log
two=--initial-cluster=m1=unix://m1:0,m2=unix://m2:0
three=$two,m3=unix://m3:0
pids=()

kill_all() {
    kill -STOP "${pids[@]}" || true
    kill -KILL "${pids[@]}" || true
    wait
    pids=()
} 2>/dev/null
trap '[[ $? == 0 ]] || tail -n 20 "$log" >&2; kill_all' EXIT

wait_for() {
    local deadline=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || die "timed out: $*"
        sleep 0.2
    done
}

# start NUMBER [FLAG...]: starts $server, or else the released binary, on the directory mNUMBER.
start() {
    "${server:-$binary}" --name "m$1" --data-dir "m$1" --enable-v2 \
        --{listen,initial-advertise}-peer-urls="unix://m$1:0" \
        --{listen,advertise}-client-urls="http://127.0.0.1:2379$1" "${@:2}" 2>>"$log" &
    pids[$1]=$!
}

stop() {
    kill "${pids[$1]}" || true
    wait "${pids[$1]}" || true
    unset "pids[$1]"
} 2>/dev/null

ctl() { "$binary" etcdctl --endpoints "127.0.0.1:2379$1" "${@:2}" >/dev/null; }
put() { wait_for ctl "$1" put "${@:2}"; }
responds() { curl --silent "http://127.0.0.1:23791$1" | grep "$2"; }

# interrupt FROM TO MARKER ARGUMENT...: runs the binary on copies of FROM, and kills it at each
# rename in turn until that leaves MARKER. Keeps that copy as TO.
interrupt() {
    local count
    for count in {1..40}; do
        rm -rf "$2"
        cp -a "$1" "$2"
        (timeout 60 strace -f -o /dev/null -e "inject=/^rename:signal=KILL:when=$count" \
            "$binary" "${@:4}" --data-dir "$2" || true) >>"$log" 2>&1
        [[ ! -e $2/$3 ]] || return 0
    done
    die "no interruption left $2/$3"
}

# The record lists only m1. `m1` is from that time, and `released` is m1 after m2 caught up again.
scenario_witness() {
    local store=127.76.64.1:12379
    read_record() { "$binary" etcdctl --endpoints $store get /pair --print-value-only; }
    lists_both() { read_record | grep '^in-sync .* '; }
    start 3 --data-dir /srv/store --{listen,advertise}-client-urls=http://$store
    start 1 "$two"
    start 2 "$two"
    put 1 k old
    wait_for "$binary" witness add --endpoints 127.0.0.1:23791 etcd://$store/pair
    stop 2
    put 1 k v
    read_record | head -c -1 >record
    kill -STOP "${pids[1]}"
    cp -a m1 alone
    kill -CONT "${pids[1]}"
    start 2
    wait_for lists_both
    kill_all
    mv m1 released
    mv alone m1
}

# m2 was restored from an old copy, and m3 lost its data.
scenario_fenced() {
    for n in 1 2 3; do start $n "$three"; done
    for n in 1 2 3; do put $n k old; done
    stop 2
    cp -a m2 old
    stop 3
    rm -r m3
    start 3 "$three"
    wait_for test -e m3/fenced
    # With this timeout, m1 leads, and remembers what m2 has acknowledged.
    stop 1
    start 1 --election-timeout 5000
    start 2 --election-timeout 50000
    # An unacknowledged entry would make m1 refill m2's log before a heartbeat reveals the rollback.
    for n in 1 2; do put $n k v; done
    stop 2
    rm -r m2
    mv old m2
    start 2
    wait_for test -e m2/member/fenced
}

# m1 got a second member after it was forced.
scenario_forced() {
    start 1
    put 1 k old
    stop 1
    start 1 --force-new-cluster
    put 1 k v
    wait_for ctl 1 member add m2 --peer-urls unix://m2:0
    start 2 "$two" --initial-cluster-state existing
    put 2 k v
}

# Two of three members were restored from different snapshots. Lineage IDs would keep them apart, so
# the data is that of a release without them.
scenario_disputed() {
    tar --extract --file "${fixture%/*}/0.3.0-markers.tar.gz" --directory .. disputed
    rm -f m?/member/disputed
    start 1
    start 2
    wait_for test -e m1/member/disputed
}

# m3 runs etcd 3.5.
scenario_peers() {
    server=$etcd start 3 "$three"
    start 1 "$three"
    start 2 "$three"
    put 3 k v
    wait_for responds /version '"etcdcluster":"3.5'
    wait_for curl --fail -X PUT http://127.0.0.1:23791/v2/keys/dir -d dir=true
    wait_for grep etcd-with-v2 m1/member/peers
    kill_all
    rm -r m3
}

# m1 ran without backups for a while, so only the marker connects it to its timeline.
scenario_timeline() {
    start 1 --backup-url "file://$PWD/backups"
    wait_for responds /metrics '^quorate_backup_bases_total [1-9]'
    stop 1
    start 1
    put 1 k v
    stop 1
}

# m3 must compare a value that is corrupt in its store, and that the others have compacted.
scenario_outdated() {
    local segment offset
    for n in 1 2 3; do start $n "$three"; done
    put 3 k corrupt-this
    stop 3
    start 3
    put 3 other v
    kill -STOP "${pids[3]}"
    IFS=: read -r segment offset _ < <(grep -Hboa corrupt-this m3/member/store/*.seg)
    printf X | dd of="$segment" bs=1 seek="$offset" conv=notrunc status=none
    put 1 other v
    printf 'value("k") = "corrupt-this"\n\nput k v\n\n\n' | ctl 1 txn
    ctl 1 compaction --physical "$(curl --silent http://127.0.0.1:23791/v3/kv/range -d '{"key":"aw=="}' |
        grep -oP '"revision":"\K\d+')"
    for n in 1 2; do ctl $n defrag; done
    kill -CONT "${pids[3]}"
    wait_for test -e m3/member/store/outdated
}

scenario_wal() {
    start 1 --wal-dir "$PWD/separate"
    put 1 k v
}

scenario_setup() {
    "$binary" init --dir m1 --address 127.0.0.1 --client-port 12379 --peer-port 12380 >>"$log" 2>&1 &
    pids[1]=$!
    wait_for grep -i '"done"' m1/setup.json
}

# An interrupted first start, and an interrupted restore.
scenario_create() {
    start 1
    put 1 k v
    ctl 1 snapshot save snapshot 2>>"$log"
    stop 1
    rm -r m1
    mkdir -m 700 /srv/empty
    interrupt /srv/empty bootstrap member.tmp
    interrupt /srv/empty restore member.tmp/restore etcdutl snapshot restore snapshot
}

# Each stage of a migration from etcd, and of a rollback.
scenario_switch() {
    local committed=member/wal/ffffffffffffffff-0000000000000000.wal
    server=$etcd start 1
    put 1 k v
    stop 1
    # etcd preallocates 64 MB. Each start would read that again.
    find m1/member/wal -type f -exec truncate --size 64K {} +
    interrupt m1 staged member/wal/switch.tmp/to-quorate
    interrupt m1 committed $committed
    interrupt m1 moving $committed/moving
    start 1
    put 1 k v
    stop 1
    "$binary" migrate clean --data-dir m1 >>"$log"
    interrupt m1 back-staged member/wal/switch.tmp/to-etcd migrate back --to 3.5
    interrupt m1 back-committed $committed migrate back --to 3.5
}

# Each stage of `quorate recover` on one of two members.
scenario_recover() {
    local stage
    start 1 "$two"
    start 2 "$two"
    put 1 k v
    kill_all
    for stage in tmp ready install; do
        interrupt m1 $stage recover.$stage recover --yes --name m1 \
            --{listen,initial-advertise}-peer-urls=unix://m1:0
    done
}

# m1 was recovered, and m2 is of the replaced cluster.
scenario_ancestry() {
    start 1 "$two"
    start 2 "$two"
    put 1 k v
    kill_all
    "$binary" recover --yes --name m1 --data-dir m1 --{listen,initial-advertise}-peer-urls=unix://m1:0 >>"$log"
}

# m1 has lost its WAL. Its marker is also the fixture `stopped-v1`.
scenario_stopped() {
    start 1
    put 1 k v
    stop 1
    rm -r m1/member/wal
    start 1
    wait_for test -s m1/member/stopped
}

# m1 was recovered, and m2 has met it. `before` is m1 from before the recovery.
scenario_replaced() {
    scenario_ancestry
    mkdir -m 700 before
    cp -a m1/aside.1/member before
    start 1
    put 1 k v
    start 2
    wait_for test -e m2/member/fenced
}

# m3 was restored alone, and m1 waits beside it. `accepted` is m1 after the operator ended the wait.
scenario_restores() {
    for n in 1 2 3; do start $n "$three"; done
    for n in 1 2 3; do put $n k v; done
    ctl 3 snapshot save /srv/snapshot 2>>"$log"
    kill_all
    rm -r m3
    "$binary" etcdutl snapshot restore /srv/snapshot --name m3 --data-dir m3 \
        --initial-cluster m3=unix://m3:0 --initial-advertise-peer-urls unix://m3:0 >>"$log" 2>&1
    start 3
    put 3 k restored
    start 1
    wait_for grep beside-restore m1/member/restores
    kill_all
    cp -a m1 accepted
    "$binary" clean --fence --yes --data-dir accepted >>"$log"
}

# m1 has joined a restored cluster with a snapshot, so its log names no peer. Its catalog is corrupt.
scenario_known() {
    local catalog pair=--initial-cluster=m2=unix://m2:0,m3=unix://m3:0
    start 1
    put 1 k v
    ctl 1 snapshot save /srv/snapshot 2>>"$log"
    stop 1
    rm -r m1
    for n in 2 3; do
        "$binary" etcdutl snapshot restore /srv/snapshot --name m$n --data-dir m$n "$pair" \
            --initial-advertise-peer-urls unix://m$n:0 >>"$log" 2>&1
        start $n
    done
    wait_for ctl 2 member add m1 --peer-urls unix://m1:0
    start 1 "$three" --initial-cluster-state existing
    for n in 1 2 3; do put $n k v; done
    wait_for grep '"history_id":[0-9]' m1/member/last-known
    stop 1
    ! grep -rq 'unix://m[23]' m1/member/wal || die 'the log names a peer'
    for catalog in m1/member/store/catalog-*; do
        printf XX | dd of="$catalog" bs=1 seek=17 conv=notrunc status=none
    done
}

# m1 was migrated before its cluster had a version, because m3 has never started.
scenario_release() {
    for n in 1 2; do server=$etcd start $n "$three"; done
    put 1 k v
    stop 1
    kill_all
    rm -r m2
    start 1
    wait_for test -e m1/member/last-start
    stop 1
    "$binary" migrate clean --data-dir m1 >>"$log"
    test -s m1/member/etcd-release
}

# m1 bootstrapped again while the others were down, and was fenced when they returned.
scenario_blank() {
    for n in 1 2 3; do start $n "$three"; done
    for n in 1 2 3; do put $n k v; done
    kill_all
    rm -r m1
    start 1 "$three"
    wait_for test -e m1/member/last-start
    for n in 2 3; do start $n; done
    wait_for test -e m1/member/fenced
    kill_all
    rm -r m2 m3
}

scenario_left() {
    start 1 "$two"
    start 2 "$two"
    put 1 k v
    "$binary" leave --name m2 --data-dir m2 --{listen,initial-advertise}-peer-urls=unix://m2:0 >>"$log"
}

# The founder has recorded a second member, and then lost its data.
scenario_registered() {
    scenario_setup
    "$binary" token create --dir m1 2>>"$log" |
        "$binary" join - --dir /srv/joined --name m2 --address 127.0.0.1 --client-port 22379 --peer-port 22380 >>"$log" 2>&1 &
    pids[2]=$!
    wait_for grep 22380 m1/cluster.json
    kill_all
    rm -r m1/data
}

shift 3
[[ $# -gt 0 ]] || set -- witness fenced forced disputed peers timeline outdated wal setup create switch recover \
    ancestry left registered stopped replaced restores known release blank
for name in "$@"; do
    echo "$name"
    mkdir -p "/srv/fixture/$name"
    cd "/srv/fixture/$name"
    "scenario_$name"
    kill_all
done

cd /srv/fixture
find . -type s -delete
# The WAL is preallocated. Holes in place of its zeros leave the content as it is, and unpack faster.
find . -type f -size +64k -exec fallocate --dig-holes {} \;
tar --create --sparse --sort name --owner 0 --group 0 --numeric-owner -- * | gzip --best --no-name >"$fixture"
ls -l "$fixture"
