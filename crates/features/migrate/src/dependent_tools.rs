//! Tools that depend on etcd's binary or files, and therefore break after a migration.
//!
//! A data directory does not show which of them manage it, so `quorate migrate check` lists all.
//! `docs/migrate/migration.md` summarizes them.

/// One kind of tool.
#[derive(Debug)]
pub struct DependentTool {
    pub name: &'static str,
    /// What happens on a migrated member.
    pub effect: &'static str,
    pub remedy: &'static str,
}

/// Those that rule out a migration come first.
pub const DEPENDENT_TOOLS: &[DependentTool] = &[
    DependentTool {
        name: "Sidecars that validate the data, such as Gardener's etcd-backup-restore",
        effect: "they can delete a directory without `member/snap`, or restore over it",
        remedy: "remove the sidecar first, and set `--backup-url`. If you cannot, do not migrate",
    },
    DependentTool {
        name: "Installers, such as kubespray, KubeKey and `kubeadm upgrade`",
        effect: "their next run can reinstall etcd, which fails to start but leaves the data intact",
        remedy: "configure Quorate's binary or image in the installer, or skip its etcd steps",
    },
    DependentTool {
        name: "Scripts that run etcd's `etcdctl backup`, such as KubeKey's backup timer",
        effect: "the command fails, so the script may exit before it saves a snapshot",
        remedy: "replace `etcdctl` and `etcdutl` with Quorate's, and run the script once",
    },
    DependentTool {
        name: "Scripts that copy or look for `member/snap/db`",
        effect: "the file is absent, so backups may end without an error",
        remedy: "use `etcdctl snapshot save`, and check a restore with `quorate verify`",
    },
];
