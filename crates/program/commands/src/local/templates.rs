//! The templates of this host, and the process that renders one.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use machine::executable::Executable;

/// The definitions of `quorate-template.service`.
pub(crate) const SERVICE_DIR: &str = "/etc/etcd/templates.d";
/// Makes `quorate template` a worker process of another command.
pub(crate) const WORKER: &str = "QUORATE_TEMPLATE_WORKER";

pub(crate) fn worker() -> std::io::Result<Command> {
    let mut command = Executable::find()?.command_of_same_version();
    command.arg0("quorate").arg("template");
    command.env(WORKER, "1").env("QUORATE_ETCDCTL_CONF", "");
    Ok(command)
}
