# A host reaches its member from 10.78.0.2, and has its default route on 10.0.2.15.
# It runs in private network and PID namespaces, and in an empty directory. $1 is the program.
set -euo pipefail
quorate=$1
trap '[[ $? == 0 ]] || tail -n 20 ./*.log' EXIT

until_has() {
    local deadline=$((SECONDS + 90))
    until [[ $("${@:2}" 2>&1) == *"$1"* ]]; do
        ((SECONDS < deadline)) || { echo "no '$1' from ${*:2}:"; "${@:2}"; exit 1; }
        sleep 0.1
    done
}

unshare --net sh -c 'echo ready >namespace.log; exec sleep 600' &
other=$!
until_has ready cat namespace.log
member() { QUORATE_ETCDCTL_CONF=m/etcdctl.conf nsenter --net --target $other "$@"; }
ip link add private type veth peer name member netns $other
ip link add nat type veth peer name router
ip address add 10.78.0.2/24 dev private
ip address add 10.0.2.15/24 dev nat
for link in lo private nat router; do ip link set $link up; done
ip route add default via 10.0.2.2
member sh -c 'ip address add 10.78.0.1/24 dev member; ip link set lo up; ip link set member up'

member "$quorate" init --dir m --address 10.78.0.1 >member.log 2>&1 &
until_has 'is ready' cat member.log
# The file also has the explanation.
member "$quorate" token create --dir m --agent apps --service '*' >token.txt 2>&1
start() {
    "$quorate" join --token-file token.txt --dir a --name app >>agent.log 2>&1 &
    agent=$!
}
listed() { until_has "$1" member "$quorate" service list; }
status() { until_has "$1" "$quorate" status --dir a; }

start
status 'is healthy'
echo '{name: web, port: 80}' >a/services.d/web.yaml
listed 10.78.0.2:80
"$quorate" check-config a/agent.conf

ip address del 10.78.0.2/24 dev private
ip address add 10.78.0.3/24 dev private
listed 10.78.0.3:80

# Release 0.5.0 writes no such line.
kill $agent
wait $agent
sed -i /^QUORATE_ADVERTISE_ADDRESS=/d a/agent.conf
start
listed 10.0.2.15:80
status 'reaches the cluster from 10.78.0.3'

echo '{name: web, address: "127.0.0.1:80"}' >a/services.d/web.yaml
status 'loopback address'
listed 127.0.0.1:80
echo '{name: web, address: "127.0.0.1:80", allow-loopback: true}' >a/services.d/web.yaml
status 'is healthy'
