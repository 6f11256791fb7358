//! How a member is installed, and the commands that therefore work on its host.

use serde::{Deserialize, Serialize};

use crate::{Remedy, shell_quote};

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
    /// etcd's options, or unknown.
    #[default]
    #[serde(other)]
    Static,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Installation {
    pub setup: Setup,
    /// It is known to run outside `etcd.service`.
    pub lacks_unit: bool,
    /// Only for [`Setup::Directory`], like `pid`.
    pub dir: Option<String>,
    pub pid: Option<u32>,
    /// Only for [`Setup::StatefulSet`].
    pub namespace: Option<String>,
}

impl Installation {
    /// The likely installation of another member of the same cluster.
    pub(crate) fn of_peer(&self) -> Installation {
        Installation {
            dir: None,
            pid: None,
            ..self.clone()
        }
    }

    /// The variant of a remedy that applies here.
    pub(crate) fn adapt(&self, remedy: Remedy) -> Remedy {
        match (remedy, self.setup) {
            (Remedy::RestartOrRejoin, Setup::Service | Setup::Directory) => {
                Remedy::RestartOrReplace
            }
            (Remedy::RestartOrRejoin, Setup::Auto | Setup::StatefulSet) => Remedy::RestartOrEmpty,
            (Remedy::Rejoin, Setup::StatefulSet) => Remedy::ReplaceVolume,
            (Remedy::Recover, Setup::StatefulSet) => Remedy::RecoverPod,
            (Remedy::AddMember | Remedy::AddWitness, Setup::StatefulSet) => Remedy::ScalePods,
            (Remedy::ConfigureBackups, Setup::StatefulSet) => Remedy::ConfigurePodBackups,
            (Remedy::FreeDisk, Setup::StatefulSet) => Remedy::GrowVolume,
            _ => remedy,
        }
    }

    /// The commands that apply an adapted remedy to the member `name`.
    pub(crate) fn commands(&self, remedy: Remedy, name: &str) -> Vec<String> {
        match self.setup {
            Setup::Directory => self.directory_commands(remedy),
            Setup::StatefulSet => self.pod_commands(remedy, &shell_quote(name)),

            Setup::Service | Setup::Auto | Setup::Static => self.service_commands(remedy),
        }
    }

    fn service_commands(&self, remedy: Remedy) -> Vec<String> {
        let (stop, start) = ("systemctl stop etcd", "systemctl start etcd");
        let restart = "systemctl restart etcd";
        let is_managed = self.setup == Setup::Service;
        let commands: &[&str] = match remedy {
            Remedy::Restart
            | Remedy::RestartOrRejoin
            | Remedy::RestartOrReplace
            | Remedy::RestartOrEmpty => &[restart],
            Remedy::Recover => &["quorate recover"],
            Remedy::Rejoin if is_managed => &["quorate join --set-aside"],
            Remedy::Rejoin | Remedy::JoinOneCluster => &[stop, "quorate rejoin --set-aside", start],
            Remedy::AllowColdStart if is_managed => &[&allow_cold_start("/etc/etcd"), restart],
            _ => &[],
        };
        let applies = |command: &&&str| !(self.lacks_unit && command.starts_with("systemctl"));
        commands
            .iter()
            .filter(applies)
            .map(ToString::to_string)
            .collect()
    }

    fn directory_commands(&self, remedy: Remedy) -> Vec<String> {
        let dir = self
            .dir
            .as_deref()
            .map_or("<its directory>".to_owned(), shell_quote);
        let start = format!("quorate join --dir {dir}");
        let steps = match remedy {
            Remedy::Restart | Remedy::RestartOrReplace => vec![start],
            Remedy::Recover => vec![format!("quorate recover --dir {dir}"), start],
            Remedy::Rejoin => vec![format!("{start} --set-aside")],
            Remedy::AllowColdStart => vec![allow_cold_start(&dir), start],
            _ => return Vec::new(),
        };
        // The process locks its directory until it has exited.
        let stop = self
            .pid
            .map(|pid| format!("kill {pid} && flock {dir} true"));
        stop.into_iter().chain(steps).collect()
    }

    fn pod_commands(&self, remedy: Remedy, pod: &str) -> Vec<String> {
        let namespace = self
            .namespace
            .as_deref()
            .map_or("<its namespace>".to_owned(), shell_quote);
        let kubectl = format!("kubectl --namespace {namespace}");
        let restart = format!("{kubectl} delete pod {pod}");
        match remedy {
            Remedy::Restart | Remedy::RestartOrEmpty => vec![restart],
            Remedy::RecoverPod => {
                vec![format!("{kubectl} exec {pod} -- quorate recover --dry-run")]
            }
            Remedy::ReplaceVolume => vec![
                format!("{kubectl} delete pvc data-{pod} --wait=false"),
                restart,
            ],
            _ => Vec::new(),
        }
    }
}

fn allow_cold_start(dir: &str) -> String {
    format!(r"printf '\nETCD_WITNESS_COLD_START=true\n' >> {dir}/etcd.conf")
}
