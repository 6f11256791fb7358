//! Values like the JSON of Kubernetes' pods: about 6 KB, which `zstd -1` makes four times smaller.
//!
//! The fields are those of a running pod of a deployment. Consecutive keys are replicas of one
//! deployment: they share names, images and settings. Ids, addresses and times are each pod's own.

use super::keys::Random;
use std::io::Write;

/// Pods of one deployment.
const REPLICAS: u64 = 8;

const WORDS: [&str; 32] = [
    "api", "auth", "batch", "billing", "cache", "cart", "catalog", "checkout", "config", "edge",
    "events", "export", "feed", "gateway", "index", "ingest", "ledger", "mail", "media", "metrics",
    "orders", "payment", "profile", "queue", "ranking", "report", "search", "session", "stock",
    "stream", "users", "worker",
];
const SETTINGS: [&str; 8] = [
    "ADDRESS", "ENDPOINT", "HOST", "SERVICE", "TARGET", "UPSTREAM", "URL", "BACKEND",
];
const CONDITIONS: [&str; 5] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
];

/// Appends a new version of the pod with the key number `index`.
pub fn write(index: u64, random: &mut Random, out: &mut Vec<u8>) {
    let mut shared = Random::new(index / REPLICAS);
    let mut pod = Pod {
        out,
        app: [word(&mut shared), word(&mut shared)],
        template: shared.next() >> 24,
        containers: 1 + shared.below(2),
        settings: 5 + shared.below(8),
        volume: random.below(1 << 20),
        day: 1 + random.below(28),
        minute: random.below(24 * 60),
        own: random,
        shared,
    };
    pod.metadata();
    pod.managed_fields();
    pod.spec();
    pod.status();
}

struct Pod<'a> {
    out: &'a mut Vec<u8>,
    /// Choices of this pod, and of its deployment.
    own: &'a mut Random,
    shared: Random,
    app: [&'static str; 2],
    template: u64,
    containers: u64,
    /// Variables in the environment of a container.
    settings: u64,
    volume: u64,
    day: u64,
    minute: u64,
}

macro_rules! put {
    ($pod:expr, $($text:tt)*) => {
        write!($pod.out, $($text)*).expect("a vector takes everything")
    };
}

impl Pod<'_> {
    fn metadata(&mut self) {
        let ([team, app], template) = (self.app, self.template);
        let (suffix, uid, time) = (self.own.below(1 << 20), uid(self.own), self.time());
        let owner = self.owner();
        put!(
            self,
            r#"{{"kind":"Pod","apiVersion":"v1","metadata":{{"name":"{app}-{template:x}-{suffix:05x}","generateName":"{app}-{template:x}-","namespace":"{team}","uid":"{uid}","creationTimestamp":"{time}","labels":{{"app":"{app}","pod-template-hash":"{template:x}"}},"ownerReferences":[{{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"{app}-{template:x}","uid":"{owner}","controller":true,"blockOwnerDeletion":true}}],"#
        );
    }

    fn managed_fields(&mut self) {
        let (time, owner) = (self.time(), self.owner());
        put!(
            self,
            r#""managedFields":[{{"manager":"kube-controller-manager","operation":"Update","apiVersion":"v1","time":"{time}","fieldsType":"FieldsV1","fieldsV1":{{"f:metadata":{{"f:generateName":{{}},"f:labels":{{".":{{}},"f:app":{{}},"f:pod-template-hash":{{}}}},"f:ownerReferences":{{".":{{}},"k:{{\"uid\":\"{owner}\"}}":{{}}}}}},"f:spec":{{"f:containers":{{"#
        );
        for container in 0..self.containers {
            let name = self.container(container);
            put!(
                self,
                r#""k:{{\"name\":\"{name}\"}}":{{".":{{}},"f:env":{{".":{{}}"#
            );
            for setting in 0..self.settings {
                let (service, kind) = self.setting(setting);
                let service = service.to_ascii_uppercase();
                put!(
                    self,
                    r#","k:{{\"name\":\"{service}_{kind}\"}}":{{".":{{}},"f:name":{{}},"f:value":{{}}}}"#
                );
            }
            put!(
                self,
                r#"}},"f:image":{{}},"f:imagePullPolicy":{{}},"f:name":{{}},"f:resources":{{".":{{}},"f:limits":{{".":{{}},"f:memory":{{}}}},"f:requests":{{".":{{}},"f:cpu":{{}},"f:memory":{{}}}}}},"f:terminationMessagePath":{{}},"f:terminationMessagePolicy":{{}}}},"#
            );
        }
        self.out.pop();
        put!(
            self,
            r#"}},"f:dnsPolicy":{{}},"f:restartPolicy":{{}},"f:schedulerName":{{}},"f:terminationGracePeriodSeconds":{{}}}}}}}},{{"manager":"kubelet","operation":"Update","apiVersion":"v1","time":"{time}","fieldsType":"FieldsV1","fieldsV1":{{"f:status":{{"f:conditions":{{"#
        );
        for condition in CONDITIONS {
            put!(
                self,
                r#""k:{{\"type\":\"{condition}\"}}":{{".":{{}},"f:lastProbeTime":{{}},"f:lastTransitionTime":{{}},"f:status":{{}},"f:type":{{}}}},"#
            );
        }
        self.out.pop();
        put!(
            self,
            r#"}},"f:containerStatuses":{{}},"f:hostIP":{{}},"f:phase":{{}},"f:podIP":{{}},"f:startTime":{{}}}}}},"subresource":"status"}}]}},"#
        );
    }

    fn spec(&mut self) {
        let ([team, app], volume) = (self.app, self.volume);
        put!(
            self,
            r#""spec":{{"volumes":[{{"name":"kube-api-access-{volume:05x}","projected":{{"sources":[{{"serviceAccountToken":{{"path":"token"}}}}]}}}}],"containers":["#
        );
        for container in 0..self.containers {
            let (name, image) = (self.container(container), self.image(container));
            put!(self, r#"{{"name":"{name}","image":"{image}","env":["#);
            for setting in 0..self.settings {
                let (service, kind) = self.setting(setting);
                let (name, port) = (service.to_ascii_uppercase(), 8080 + self.shared.below(4));
                put!(
                    self,
                    r#"{{"name":"{name}_{kind}","value":"http://{service}.{team}.svc.cluster.local:{port}"}},"#
                );
            }
            self.out.pop();
            let (cpu, memory) = (50 * (1 + self.shared.below(20)), 64 << self.shared.below(6));
            put!(
                self,
                r#"],"resources":{{"limits":{{"memory":"{memory}Mi"}},"requests":{{"cpu":"{cpu}m","memory":"{memory}Mi"}}}},"volumeMounts":[{{"name":"kube-api-access-{volume:05x}","readOnly":true,"mountPath":"/var/run/secrets/kubernetes.io/serviceaccount"}}],"terminationMessagePath":"/dev/termination-log","terminationMessagePolicy":"File","imagePullPolicy":"IfNotPresent"}},"#
            );
        }
        self.out.pop();
        let node = self.own.below(5000);
        put!(
            self,
            r#"],"restartPolicy":"Always","terminationGracePeriodSeconds":30,"dnsPolicy":"ClusterFirst","serviceAccountName":"{app}","nodeName":"node-{node}","schedulerName":"default-scheduler","tolerations":["#
        );
        for taint in ["not-ready", "unreachable"] {
            put!(
                self,
                r#"{{"key":"node.kubernetes.io/{taint}","operator":"Exists","effect":"NoExecute","tolerationSeconds":300}},"#
            );
        }
        self.out.pop();
        put!(self, "]}},");
    }

    fn status(&mut self) {
        put!(self, r#""status":{{"phase":"Running","conditions":["#);
        for condition in CONDITIONS {
            let time = self.time();
            put!(
                self,
                r#"{{"type":"{condition}","status":"True","lastProbeTime":null,"lastTransitionTime":"{time}"}},"#
            );
        }
        self.out.pop();
        let ([a, b, c, d, ..], time) = (self.own.next().to_be_bytes(), self.time());
        put!(
            self,
            r#"],"hostIP":"10.0.{a}.{b}","podIP":"10.244.{c}.{d}","startTime":"{time}","containerStatuses":["#
        );
        for container in 0..self.containers {
            let (name, image) = (self.container(container), self.image(container));
            let (restarts, id) = (self.own.below(3), digest(self.own));
            let layers = digest(&mut Random::new(self.template + container));
            put!(
                self,
                r#"{{"name":"{name}","state":{{"running":{{"startedAt":"{time}"}}}},"lastState":{{}},"ready":true,"restartCount":{restarts},"image":"{image}","imageID":"{image}@sha256:{layers}","containerID":"containerd://{id}","started":true}},"#
            );
        }
        self.out.pop();
        put!(self, r#"],"qosClass":"Burstable"}}}}"#);
    }

    fn container(&self, number: u64) -> &'static str {
        [self.app[1], "sidecar"][number as usize]
    }

    fn image(&self, container: u64) -> String {
        let (team, name) = (self.app[0], self.container(container));
        let (minor, patch) = (self.template % 40, (self.template >> 8) % 10);
        format!("registry.example.com/{team}/{name}:v1.{minor}.{patch}")
    }

    /// The service that a variable names, and the end of the variable's name.
    fn setting(&self, number: u64) -> (&'static str, &'static str) {
        let at = (self.template + 5 * number) as usize;
        (WORDS[at % WORDS.len()], SETTINGS[at / 7 % SETTINGS.len()])
    }

    fn owner(&self) -> String {
        uid(&mut Random::new(!self.template))
    }

    /// A time in the minute in which the pod began.
    fn time(&mut self) -> String {
        let (day, hour, minute) = (self.day, self.minute / 60, self.minute % 60);
        let second = self.own.below(60);
        format!("2025-03-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
    }
}

fn word(random: &mut Random) -> &'static str {
    WORDS[random.below(WORDS.len() as u64) as usize]
}

fn uid(random: &mut Random) -> String {
    let mut uid = format!("{:016x}{:016x}", random.next(), random.next());
    for at in [20, 16, 12, 8] {
        uid.insert(at, '-');
    }
    uid
}

fn digest(random: &mut Random) -> String {
    let [a, b, c, d] = [(); 4].map(|()| random.next());
    format!("{a:016x}{b:016x}{c:016x}{d:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_json_of_about_six_kilobytes_and_no_two_are_equal() {
        let (mut random, mut bytes) = (Random::new(1), 0);
        let mut uids = std::collections::BTreeSet::new();
        for index in 0..1000 {
            let mut text = Vec::new();
            write(index, &mut random, &mut text);
            let pod: serde_json::Value = serde_json::from_slice(&text).unwrap();
            assert_eq!(pod["status"]["phase"], "Running");
            assert!(uids.insert(pod["metadata"]["uid"].to_string()));
            bytes += text.len();
        }
        assert!((5_500..6_700).contains(&(bytes / 1000)), "{bytes}");
    }
}
