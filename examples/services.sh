#!/bin/sh
# Starts a member with DNS, registers a web server, finds it, and lets it fail. It needs dig and Python.
#
#   examples/services.sh [QUORATE]      (default: the build in target/; PORT=8600 is the first of four ports)
set -eu
built=target/release/quorate
[ -x "$built" ] || built=target/debug/quorate
quorate=${1:-$built} port=${PORT:-8600}
web=127.0.0.1:$((port + 3))
export ETCDCTL_ENDPOINTS="http://127.0.0.1:$((port + 1))"
for program in "$quorate" dig python3; do
    command -v "$program" >/dev/null || { echo "$program is missing" >&2; exit 1; }
done
folder=$(mktemp -d)
echo ok >"$folder/health"

"$quorate" --data-dir "$folder/data" --listen-dns "127.0.0.1:$port" --listen-peer-urls "http://127.0.0.1:$((port + 2))" \
    --listen-client-urls "$ETCDCTL_ENDPOINTS" --advertise-client-urls "$ETCDCTL_ENDPOINTS" --log-level error &
member=$!
"$quorate" service register web "$web" --check "http://$web/health" --check-interval 500ms -- \
    python3 -m http.server --directory "$folder" --bind 127.0.0.1 $((port + 3)) >/dev/null 2>&1 &
service=$!
trap 'set +e; kill $service; wait $service; kill $member; wait $member 2>/dev/null; rm -rf "$folder"' EXIT
# Without this, a signal would skip the cleanup.
trap 'exit 1' TERM INT HUP

# Waits until the list has a word, and shows the list and the answer of DNS.
show() {
    for _ in $(seq 60); do
        "$quorate" service list | grep -q "$1" && break
        sleep 0.5
    done
    "$quorate" service list
    echo "DNS: $(dig @127.0.0.1 -p "$port" +short web.service.quorate SRV)"
}

show passing
rm "$folder/health"
show failing
