//! The image in the place of etcd's: in the manifest that the real `kubeadm` writes, and in a StatefulSet.
//! [`Kubelet`] runs the pods.

use super::kubelet::{IMAGE, Kubelet};
use super::{KUBEADM, STATEFUL_SET, SUITE, commands, identity_and_keys};
use conformance::{need, programs};
use serde_json::{Value, json};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const KUBEADM_INIT: &str = r#"set -e
cat >/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.168.126.135}
nodeRegistration: {name: node1}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.3
encryptionAlgorithm: ECDSA-P256
etcd: {local: {imageTag: 3.5.1-0}}
END
for phase in 'certs etcd-ca' 'certs etcd-server' 'certs etcd-peer' 'certs etcd-healthcheck-client' 'etcd local'; do
    kubeadm init phase $phase --config /kubeadm.yaml
done
mkdir -p /etc/etcd
cat >/etc/etcd/etcdctl.conf <<END
ETCDCTL_CACERT=/etc/kubernetes/pki/etcd/ca.crt
ETCDCTL_CERT=/etc/kubernetes/pki/etcd/healthcheck-client.crt
ETCDCTL_KEY=/etc/kubernetes/pki/etcd/healthcheck-client.key
END"#;

/// Without an API server, the real `kubectl` changes a file. The test plays the controller.
const KUBECTL: &str = r#"kubectl() {
    case "$1 $2 $3" in
        'set image statefulset/etcd') shift 3; set -- set image "$@" ;;
        'patch statefulset/etcd '*) shift 2; set -- patch "$@" ;;
        'rollout status statefulset/etcd') return ;;
        *) exit 1 ;;
    esac
    command kubectl "$@" --local -f /set.json -o json >/new.json && mv /new.json /set.json
}"#;

#[test]
fn the_manifest_of_kubeadm_works_with_only_the_image_changed() {
    let etcd = need!(SUITE, programs::etcd("etcd-3.5.1"));
    let node = need!(SUITE, Kubelet::new(&etcd));
    let machine = &node.machine;
    let [switch, probe, stop, back] = commands(KUBEADM);
    let follow_manifest = || node.replace("etcd", &node.read(MANIFEST)["spec"]);
    machine.insist(KUBEADM_INIT);
    follow_manifest();
    machine.wait_for("etcdctl put k v");
    let before = identity_and_keys(machine, "etcdctl");

    machine.insist(&format!("IMAGE={IMAGE}; {switch}"));
    follow_manifest();
    machine.wait_for(&probe);
    machine.insist("curl -fsS http://127.0.0.1:2381/livez");
    assert_eq!(identity_and_keys(machine, "etcdctl"), before);
    assert_eq!(node.process("etcd"), "quorate 0\n");

    machine.insist("etcdctl put k2 since");
    let before = identity_and_keys(machine, "etcdctl");
    machine.insist(&format!("{stop}test ! -e {MANIFEST}"));
    node.stop("etcd");
    machine.insist(&back);
    follow_manifest();
    assert_eq!(identity_and_keys(machine, "etcdctl"), before);
    assert_eq!(node.process("etcd"), "etcd 0\n");

    node.stop("etcd");
    machine.insist("rm /etc/etcd/etcdctl.conf");
    any_user_can_run_the_image(&node);
}

/// First without a volume. Then on one that the image's own user has written, with no user named.
fn any_user_can_run_the_image(node: &Kubelet) {
    let machine = &node.machine;
    let mut pod = json!({
        "securityContext": {"runAsUser": 4711},
        "containers": [{"image": IMAGE, "command": ["etcd"]}],
    });
    node.replace("one", &pod);
    machine.wait_for("etcdctl put k v");
    assert_eq!(node.process("one"), "quorate 4711\n");

    machine.insist("install -d -m 0700 -o 10001 -g 10001 /volumes/data-one");
    pod["securityContext"]["runAsUser"] = 10001.into();
    pod["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/var/lib/etcd"}]);
    node.replace("one", &pod);
    machine.wait_for("etcdctl put k v");
    let before = identity_and_keys(machine, "etcdctl");
    pod["securityContext"] = Value::Null;
    node.replace("one", &pod);
    assert_eq!(identity_and_keys(machine, "etcdctl"), before);
    assert_eq!(node.process("one"), "quorate 10001\n");
}

#[test]
fn a_stateful_set_of_another_user_rolls_to_the_image_and_back() {
    let etcd = need!(SUITE, programs::etcd("etcd-3.5.1"));
    let node = need!(SUITE, Kubelet::new(&etcd));
    let machine = &node.machine;
    let [switch, back] = commands(STATEFUL_SET);
    let template = || node.read("/set.json")["spec"]["template"]["spec"].clone();
    let pods = ["etcd-2", "etcd-1", "etcd-0"];
    machine.write("/set.json", stateful_set().to_string().as_bytes());
    let first = template();
    for (number, pod) in pods.iter().enumerate() {
        machine.insist(&format!(
            "echo 127.0.1.{} {pod}.etcd >>/etc/hosts && install -d -m 0700 -o 1001 /volumes/data-{pod}",
            number + 1
        ));
    }
    // The pods share one network, so each listens on the address of its name.
    let start = |pod: &str, spec: &Value| {
        let address = machine.insist(&format!("getent hosts {pod}.etcd | cut -d' ' -f1"));
        let spec = spec.to_string().replace("0.0.0.0", address.trim());
        node.replace(pod, &serde_json::from_str(&spec).expect("JSON"));
    };
    pods.iter().for_each(|pod| start(pod, &first));

    for (change, program) in [(switch, "quorate"), (back, "etcd")] {
        let images = format!("IMAGE={IMAGE} ETCD_IMAGE=etcd:v3.5.1");
        machine.insist(&format!("{KUBECTL}; {images}; {change}"));
        let spec = template();
        for pod in pods {
            let etcdctl = format!("etcdctl --endpoints {pod}.etcd:2379");
            machine.wait_for(&format!("{etcdctl} put k{pod} {program}"));
            machine.wait_for(&format!(
                "test $({etcdctl} member list | grep -c :2379) = 3"
            ));
            let before = identity_and_keys(machine, &etcdctl);
            start(pod, &spec);
            machine.wait_for(&format!("curl -fsS -m 10 {pod}.etcd:2379/health"));
            assert_eq!(identity_and_keys(machine, &etcdctl), before);
            assert_eq!(node.process(pod), format!("{program} 1001\n"));
        }
    }
}

fn stateful_set() -> Value {
    let members = [0, 1, 2].map(|number| format!("etcd-{number}=http://etcd-{number}.etcd:2380"));
    let container = json!({
        "name": "etcd",
        "image": "etcd:v3.5.1",
        "command": ["/usr/local/bin/etcd"],
        "args": [
            "--name=$(POD_NAME)",
            "--data-dir=/data",
            "--listen-peer-urls=http://0.0.0.0:2380",
            "--listen-client-urls=http://0.0.0.0:2379",
            "--initial-advertise-peer-urls=http://$(POD_NAME).etcd:2380",
            "--advertise-client-urls=http://$(POD_NAME).etcd:2379",
            format!("--initial-cluster={}", members.join(",")),
        ],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    json!({
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": "etcd"},
        "spec": {
            "replicas": 3,
            "template": {"spec": {"securityContext": {"runAsUser": 1001}, "containers": [container]}},
        },
    })
}
