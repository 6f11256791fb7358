//! Stands in for the kubelet and its container runtime.
//!
//! A container is the first process of its own namespace. It sees only its image and its volumes, and has the
//! user, variables and working directory that its pod or else its image names. It shares the machine's
//! network, and has no limits and no filter of system calls.

use crate::machine::{Machine, run};
use conformance::programs::{self, Program};
use serde_json::Value;
use std::fmt::Write as _;
use std::process::Command;

/// The name of our image.
pub const IMAGE: &str = "quorate";

pub struct Kubelet {
    pub machine: Machine,
}

impl Kubelet {
    /// A node with our image and the tools of Kubernetes. Every other image has the program `etcd`.
    pub fn new(etcd: &Program) -> Result<Kubelet, String> {
        let program = programs::quorate()?;
        let tools = ["kubeadm", "kubectl"].map(|name| programs::peer("kubernetes", name));
        let [kubeadm, kubectl] = tools;
        let (kubeadm, kubectl) = (kubeadm?, kubectl?);
        let machine = Machine::one()?;
        machine.bring(&kubeadm.path, "/usr/bin/kubeadm");
        machine.bring(&kubectl.path, "/usr/bin/kubectl");
        machine.insist("mkdir -p /images/etcd/usr/local/bin /images/etcd/var/lib/etcd /pods");
        machine.bring(&etcd.path, "/images/etcd/usr/local/bin/etcd");
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path().join("image");
        let mut collect = Command::new(programs::repository().join("scripts/image-root.sh"));
        run(collect.args([&program.path, &root])).expect("image-root.sh");
        machine.bring(&root, "/images/quorate");
        machine.insist("cp -a /images/quorate/usr/local/bin/* /usr/bin");
        Ok(Kubelet { machine })
    }

    /// The object in a file, as `kubectl` reads it.
    pub fn read(&self, path: &str) -> Value {
        let command = format!("kubectl patch --local -f {path} --type merge -p {{}} -o json");
        serde_json::from_str(&self.machine.insist(&command)).expect("JSON")
    }

    /// Ends the pod of this name if it runs, and starts it as `spec` says. A volume that is no `hostPath`
    /// is `/volumes/NAME-POD`.
    pub fn replace(&self, name: &str, spec: &Value) {
        self.stop(name);
        let start = |container: &Value, kind: &str| {
            let script = script(name, spec, container);
            self.machine
                .write(&format!("/pods/{name}.sh"), script.as_bytes());
            self.machine.insist(&format!(
                "systemd-run --unit {name} --collect -p Type={kind} -p StandardError=append:/var/log/etcd.log \
                 unshare --mount --pid --fork sh -e /pods/{name}.sh"
            ));
        };
        list(&spec["initContainers"]).for_each(|container| start(container, "oneshot"));
        start(&spec["containers"][0], "exec");
    }

    pub fn stop(&self, name: &str) {
        self.machine.run(&format!("systemctl stop {name}"));
        self.machine.wait_for(&format!(
            "systemctl show -P LoadState {name} | grep not-found"
        ));
    }

    /// The program's name and the user of the pod's container.
    pub fn process(&self, name: &str) -> String {
        self.machine.insist(&format!(
            "p=$(systemctl show -P MainPID {name}); p=$(echo $(cat /proc/$p/task/$p/children)); \
             echo $(basename $(readlink /proc/$p/exe)) $(awk '/^Uid/ {{ print $2 }}' /proc/$p/status)"
        ))
    }
}

fn script(pod: &str, spec: &Value, container: &Value) -> String {
    let image = if container["image"] == IMAGE {
        IMAGE
    } else {
        "etcd"
    };
    let of_image = |instruction: &str| -> Vec<&str> {
        let file = include_str!("../../../../../../Containerfile");
        let lines = match image {
            IMAGE => file.rsplit("\nFROM ").next().expect("a stage"),
            _ => "ENV PATH=/usr/local/bin\nWORKDIR /var/lib/etcd",
        };
        let values = lines
            .lines()
            .filter_map(|line| line.strip_prefix(instruction));
        values.collect()
    };
    let root = format!("/pods/{pod}");
    let mut script = format!(
        "rm -rf {root}; cp -al /images/{image} {root}; cd {root}; mkdir -p proc dev etc; cp /etc/hosts etc\n\
         mount -t proc proc proc; mount --rbind /dev dev\n"
    );
    for mount in list(&container["volumeMounts"]) {
        let volume = list(&spec["volumes"]).find(|volume| volume["name"] == mount["name"]);
        let from = match volume {
            Some(volume) => text(&volume["hostPath"]["path"]).to_owned(),
            None => format!("/volumes/{}-{pod}", text(&mount["name"])),
        };
        let to = text(&mount["mountPath"]);
        let _ = writeln!(script, "mkdir -p .{to}; mount --bind {from} .{to}");
    }
    let user = match spec["securityContext"]["runAsUser"].as_u64() {
        Some(user) => format!("{user}:0"),
        None => of_image("USER ").pop().unwrap_or("0:0").to_owned(),
    };
    let (user, group) = user.split_once(':').unwrap_or((&user, "0"));
    let words = list(&container["command"]).chain(list(&container["args"]));
    let words: Vec<_> = words
        .map(|word| text(word).replace("$(POD_NAME)", pod))
        .collect();
    let _ = writeln!(
        script,
        "exec env -i {} /usr/bin/unshare --root . --wd {} --setuid {user} --setgid {group} '{}'",
        of_image("ENV ").join(" "),
        of_image("WORKDIR ").pop().unwrap_or("/"),
        words.join("' '"),
    );
    script
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
