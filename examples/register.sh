#!/bin/sh
# Registers a service for as long as this script runs, or finds it:
#
#   register.sh web 10.0.0.7:80
#   register.sh web
#
# It uses the v2 API, which etcd 3.4 and 3.5 serve only with --enable-v2.
# ETCD lists the members as HOST:PORT,HOST:PORT. For a password, add them to ~/.netrc.
service=${1:?expected a service name} address=$2

# Tries the members in turn. Prints the response, and succeeds also for a missing key.
request() {
    key=$1
    shift
    for member in $(echo "${ETCD:-127.0.0.1:2379}" | tr , ' '); do
        response=$(curl --silent --show-error --globoff --netrc-optional --max-time 2 \
            --write-out '%{http_code}' "$@" "http://$member/v2/keys/services/$service$key" 2>&1)
        case $response in
        *20[01] | *'"errorCode":100,'*) printf '%s\n' "$response" && return ;;
        esac
    done
    printf 'the request failed: %s\n' "${response%???}" >&2
    return 1
}

if [ -z "$address" ]; then
    found=$(request "") || exit
    printf '%s\n' "$found" | grep -o '"value":"[^"]*"' | cut -d '"' -f 4
    exit
fi

set_key() {
    request "/$address" --request PUT --data ttl=10 "$@" | grep -q '"node"'
}
trap 'request "/$address" --request DELETE >/dev/null; exit 0' TERM INT HUP
while :; do
    # A refresh does not wake watchers. It fails if the key has expired: then register again.
    set_key --data refresh=true --data prevExist=true || set_key --data-urlencode "value=$address"
    # A signal interrupts `wait`, but not a command in the foreground.
    sleep 3 &
    wait $!
done
