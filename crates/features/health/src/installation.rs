//! How a member is installed, and the commands that therefore work on its host.

use serde::{Deserialize, Serialize};

use crate::{Advice, Remedy, shell_quote};

const DISCARD: &str = " --discard-writes";
/// kubeadm's path, and the one to which the manual moves the file to stop the member.
const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const PARKED_MANIFEST: &str = "/root/etcd-stopped.yaml";
/// Avoids `crictl`, which kubeadm's packages do not install since 1.32.
const AWAIT_POD_EXIT: &str =
    "while pgrep -f '^etcd .*/etc/kubernetes/pki/etcd/' >/dev/null; do sleep 2; done";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setup {
    /// `quorate init` or `join`, as `etcd.service`.
    Service,
    /// The same with `--dir`.
    Directory,
    /// `--initial-cluster-state=auto`.
    Auto,
    StatefulSet,
    /// A manifest of the kubelet, as with kubeadm.
    StaticPod,
    /// etcd's options, or unknown.
    #[default]
    #[serde(other)]
    Static,
}

impl Setup {
    pub const ALL: [Setup; 6] = [
        Setup::Service,
        Setup::Directory,
        Setup::Auto,
        Setup::StatefulSet,
        Setup::StaticPod,
        Setup::Static,
    ];
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Installation {
    pub setup: Setup,
    /// The member's name, which is also that of its pod. Empty if unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The file with its options, if the operator has named one.
    #[serde(skip)]
    pub file: Option<String>,
    /// It is known to run outside `etcd.service`.
    pub lacks_unit: bool,
    /// It reads its options from `--config-file`, and so ignores variables.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_yaml: bool,
    /// Only for [`Setup::Directory`], like `pid`.
    pub dir: Option<String>,
    pub pid: Option<u32>,
    /// Only for [`Setup::StatefulSet`].
    pub namespace: Option<String>,
}

/// The operation on a member's host that a remedy needs.
#[derive(Clone, Copy)]
enum Operation<'a> {
    Restart,
    /// A command that needs the member stopped, without the location of its options.
    Offline(&'a str),
    /// A command that also works beside the running member.
    Online(&'a str),
    /// `quorate recover` with these flags. It stops and starts a service or pod itself.
    Recover(&'a str),
    /// `quorate join` with these arguments. It also starts the member.
    Join(&'a str),
    AllowColdStart,
}

impl Installation {
    /// The likely installation of another member of the same cluster.
    pub fn of_peer(&self) -> Installation {
        Installation {
            name: String::new(),
            file: None,
            dir: None,
            pid: None,
            ..self.clone()
        }
    }

    fn is_managed(&self) -> bool {
        matches!(self.setup, Setup::Service | Setup::Directory)
    }

    /// `values` fill the text. `endpoints` are the client URLs of the cluster to join, if known.
    pub(crate) fn advise(&self, remedy: Remedy, values: &[String], endpoints: &[String]) -> Advice {
        let remedy = self.adapt(remedy);
        Advice {
            remedy,
            text: remedy.text(values),
            commands: self.commands(remedy, endpoints),
            alternative: None,
        }
    }

    /// The variant of a remedy that applies here.
    pub(crate) fn adapt(&self, remedy: Remedy) -> Remedy {
        use Remedy::*;
        match (remedy, self.setup) {
            (RestartOrRejoin, Setup::Service | Setup::Directory) => RestartOrReplace,
            (AddAgain, Setup::Service | Setup::Directory) => JoinWithToken,
            (ReplaceKeys, _) if !self.is_managed() => ReissueAndRejoin,
            (RestartOrRejoin, Setup::Auto | Setup::StatefulSet) => RestartOrEmpty,
            (Recover, Setup::StatefulSet) => RecoverPod,
            (StartFounders, Setup::StatefulSet) => AwaitStart,
            (StartAnew, Setup::StatefulSet) => DeleteClaims,
            (AddMember | AddWitness, Setup::StatefulSet) => ScalePods,
            (ConfigureBackups, Setup::StatefulSet) => ConfigurePodBackups,
            (FreeDisk, Setup::StatefulSet) => GrowVolume,
            (ConfigureBackups, _) if self.has_yaml => ConfigureBackupsInFile,
            (EnableCompaction, _) if self.has_yaml => EnableCompactionInFile,
            (AlignSettings | AlignReplicaBackups, _) if self.has_yaml => AlignSettingsInFile,
            _ => remedy,
        }
    }

    /// The commands that apply an adapted remedy on the member's host.
    pub(crate) fn commands(&self, remedy: Remedy, endpoints: &[String]) -> Vec<String> {
        use Remedy::*;
        match remedy {
            Restart | RestartOrRejoin | RestartOrReplace | RestartOrEmpty | FixAndRestart
            | StartAgain | PutDataBack | RestartForMemory => self.lines(Operation::Restart),
            Recover | RecoverPod | StartPeersOrRecover | KeepMemberData | FinishRecovery
            | RecoverManually => self.recover(""),
            RecoverMoved => self.recover(" --moved"),
            Rejoin | AddAgain | CompareThenRejoin | ReissueAndRejoin => self.rejoin("", endpoints),
            DiscardMemberData | CompareClusters | KeepOtherCluster => {
                self.rejoin(DISCARD, endpoints)
            }
            JoinOneCluster => self.rejoin(DISCARD, &[]),
            // `join` refuses a copy, because it would take the place of the original.
            ReplaceCopy => self.offline_rejoin("", endpoints),
            JoinWithToken => self.lines(Operation::Join(" TOKEN --set-aside")),
            ReplaceKeys => self.lines(Operation::Join(&format!(
                " TOKEN --replace NAME --set-aside{DISCARD}"
            ))),
            OverrideRestore => self.lines(Operation::Online("clean --fence --yes")),
            RemoveFence => self.lines(Operation::Offline("clean --fence --yes")),
            DeleteOldData => self.lines(Operation::Online("clean --yes")),
            AllowColdStart if self.is_managed() => self.lines(Operation::AllowColdStart),
            _ => Vec::new(),
        }
    }

    /// Each flag begins with a space.
    pub(crate) fn recover(&self, flags: &str) -> Vec<String> {
        self.lines(Operation::Recover(flags))
    }

    /// A rejoin that keeps the check for lost writes, where that check is expected to pass.
    pub(crate) fn checked_rejoin(&self, endpoints: &[String]) -> Vec<String> {
        self.rejoin("", endpoints)
    }

    fn rejoin(&self, flags: &str, endpoints: &[String]) -> Vec<String> {
        if self.is_managed() {
            return self.lines(Operation::Join(&format!(" --set-aside{flags}")));
        }
        self.offline_rejoin(flags, endpoints)
    }

    fn offline_rejoin(&self, flags: &str, endpoints: &[String]) -> Vec<String> {
        let mut flags = format!(" --set-aside{flags}");
        // A pod finds the others by their names.
        if !endpoints.is_empty() && self.setup != Setup::StatefulSet {
            flags += &format!(" --endpoints={}", shell_quote(&endpoints.join(",")));
        }
        self.lines(Operation::Offline(&format!("rejoin{flags}")))
    }

    fn lines(&self, operation: Operation<'_>) -> Vec<String> {
        match self.setup {
            Setup::Directory => self.directory_lines(operation),
            Setup::StatefulSet => self.pod_lines(operation),
            Setup::StaticPod => self.static_pod_lines(operation),
            Setup::Service | Setup::Auto | Setup::Static => self.service_lines(operation),
        }
    }

    fn service_lines(&self, operation: Operation<'_>) -> Vec<String> {
        let systemctl = |verb: &str| (!self.lacks_unit).then(|| format!("systemctl {verb} etcd"));
        let quorate = |line: &str| match &self.file {
            Some(file) => Some(format!("quorate {line} {}", shell_quote(file))),
            None => Some(format!("quorate {line}")),
        };

        let lines = match operation {
            Operation::Restart => vec![systemctl("restart")],
            Operation::Offline(line) => vec![systemctl("stop"), quorate(line), systemctl("start")],
            Operation::Online(line) => vec![quorate(line)],
            Operation::Recover(flags) => vec![quorate(&format!("recover{flags}"))],
            Operation::Join(arguments) => vec![Some(format!("quorate join{arguments}"))],
            Operation::AllowColdStart => {
                vec![Some(allow_cold_start("/etc/etcd")), systemctl("restart")]
            }
        };
        lines.into_iter().flatten().collect()
    }

    fn directory_lines(&self, operation: Operation<'_>) -> Vec<String> {
        let dir = quote_or(self.dir.as_deref(), "<its directory>");
        let quorate = |line: &str| format!("quorate {line} --dir {dir}");
        let start = quorate("join");
        let lines = match operation {
            Operation::Online(line) => return vec![quorate(line)],
            Operation::Restart => vec![start],
            Operation::Offline(line) => vec![quorate(line), start],
            Operation::Recover(flags) => vec![quorate("recover") + flags, start],
            Operation::Join(arguments) => vec![start + arguments],
            Operation::AllowColdStart => vec![allow_cold_start(&dir), start],
        };

        // The process locks its directory until it has exited.
        let stop = self
            .pid
            .map(|pid| format!("kill {pid} && flock {dir} true"));
        stop.into_iter().chain(lines).collect()
    }

    fn pod_lines(&self, operation: Operation<'_>) -> Vec<String> {
        let namespace = quote_or(self.namespace.as_deref(), "<its namespace>");
        let pod = quote_or(Some(&self.name), "<its pod>");
        let arguments = match operation {
            Operation::Restart => format!("delete pod {pod}"),
            Operation::Offline(line) | Operation::Online(line) => {
                format!("exec {pod} -- quorate {line}")
            }
            // It cannot ask for confirmation without a terminal.
            Operation::Recover(flags) => format!("exec {pod} -- quorate recover{flags} --dry-run"),
            Operation::Join(_) | Operation::AllowColdStart => return Vec::new(),
        };
        vec![format!("kubectl --namespace {namespace} {arguments}")]
    }

    /// The kubelet runs the member for as long as its manifest is in place.
    fn static_pod_lines(&self, operation: Operation<'_>) -> Vec<String> {
        let manifest = quote_or(self.file.as_deref(), MANIFEST);
        let line = match operation {
            Operation::Online(line) => return vec![format!("quorate {line} {manifest}")],
            Operation::Offline(line) => line.to_owned(),
            Operation::Recover(flags) => format!("recover{flags}"),
            // The kubelet restarts a member that has exited.
            Operation::Restart | Operation::Join(_) | Operation::AllowColdStart => {
                return Vec::new();
            }
        };

        let stop = match manifest.as_str() {
            MANIFEST => Some(format!("mv {MANIFEST} {PARKED_MANIFEST}")),
            PARKED_MANIFEST => None,
            // The directory that the kubelet reads is unknown.
            _ => return vec![format!("quorate {line} {manifest}")],
        };
        let repair = [
            AWAIT_POD_EXIT.to_owned(),
            format!("quorate {line} {PARKED_MANIFEST}"),
            format!("mv {PARKED_MANIFEST} {MANIFEST}"),
        ];
        stop.into_iter().chain(repair).collect()
    }
}

fn quote_or(value: Option<&str>, placeholder: &str) -> String {
    let value = value.filter(|value| !value.is_empty());
    value.map_or(placeholder.to_owned(), shell_quote)
}

fn allow_cold_start(dir: &str) -> String {
    format!(r"printf '\nETCD_WITNESS_COLD_START=true\n' >> {dir}/etcd.conf")
}
