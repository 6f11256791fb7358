//! Prepares a volume of Bitnami's image: finds its data, keeps its owner and restores a snapshot.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use config::{Bitnami, Config};
use rustix::process::geteuid;
use storage::datadir::Layout;
use transport::url::show_list;

use super::may_have_data;

const UID: u32 = 1001;
const GID: u32 = 0;
pub(super) const WORKING_DIR: &str = "/opt/bitnami/etcd";

/// Bitnami's data directory, where it appears if the volume is mounted at the wrong level, and a
/// path that many Compose files mount.
const LOCATIONS: [&str; 8] = [
    Bitnami::DATA_DIR,
    "/bitnami",
    "/bitnami/data",
    "/bitnami/etcd",
    "/bitnami/etcd/etcd/data",
    "/bitnami/etcd/data/data",
    "/bitnami/etcd/data/etcd/data",
    "/opt/bitnami/etcd/data",
];

/// Refuses to start an empty member beside Bitnami's data, or outside its volume.
pub(super) fn locate_data(config: &mut Config) -> Result<(), String> {
    let bitnami = config.bitnami.clone().unwrap_or_default();
    let default = PathBuf::from(format!("{}.etcd", config.name));
    // Quorate 0.1 used etcd's default in such a container.
    if bitnami.uses_default_data_dir && may_have_data(&default) {
        if may_have_data(&config.data_dir) {
            return Err(format!(
                "both {} and {} contain a member; set ETCD_DATA_DIR to the one to use",
                Bitnami::DATA_DIR,
                std::path::absolute(&default).unwrap_or(default).display()
            ));
        }
        config.data_dir.clone_from(&default);
    }
    if may_have_data(&config.data_dir) {
        return Ok(());
    }
    let own = config.data_dir.display();
    let remedy = |dir: &Path| {
        let dir = dir.display();
        format!("Set ETCD_DATA_DIR={dir}, or data-dir if a flag or a configuration file sets it.")
    };
    let relative = [&config.data_dir, &default].map(|dir| Path::new(WORKING_DIR).join(dir));
    let below_root = bitnami
        .uses_default_data_dir
        .then(|| Path::new("/").join(&default));
    let mut locations = LOCATIONS
        .map(PathBuf::from)
        .into_iter()
        .chain(relative)
        .chain(below_root);
    if let Some(old) = locations.find(|dir| may_have_data(dir)) {
        return Err(format!(
            "data directory {own} is empty, but {} contains a member or is unreadable; refusing \
             to start without that data. {}",
            old.display(),
            remedy(&old)
        ));
    }
    match bitnami.volume {
        Some(volume) if !config.data_dir.starts_with(&volume) => Err(format!(
            "data directory {own} is outside the volume at {}, where Bitnami's image stores its \
             data. {}",
            volume.display(),
            remedy(Path::new(Bitnami::DATA_DIR))
        )),
        _ => Ok(()),
    }
}

/// Switches from root to the owner of the data, so that Bitnami's image can use it after a
/// rollback. New data on Bitnami's volume belongs to Bitnami's user.
pub(super) fn become_owner(config: &Config) -> Result<(), String> {
    let Some(bitnami) = config.bitnami.as_ref().filter(|_| geteuid().is_root()) else {
        return Ok(());
    };
    let layout = Layout::new(&config.data_dir, None);
    // The store takes precedence: root may have migrated another user's directory.
    let existing = (layout.store_dir().metadata()).or_else(|_| layout.member_dir().metadata());
    let (uid, gid) = match existing {
        Ok(owner) if owner.uid() == 0 => return Ok(()),
        Ok(owner) => (owner.uid(), owner.gid()),
        Err(why) if why.kind() == ErrorKind::PermissionDenied => (UID, GID),
        Err(_) if bitnami.volume.is_none() => return Ok(()),
        Err(_) => {
            // Some file systems reject chown. The member reports a directory it cannot write to.
            let _ = create_private(&config.data_dir);
            (UID, GID)
        }
    };
    super::user::switch(config, uid, gid)
}

fn create_private(dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    // An unprivileged user may have placed a link in the volume.
    if dir.canonicalize()? == dir {
        lchown(dir, Some(UID), Some(GID))?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o700))?;
    }
    Ok(())
}

/// Implements `ETCD_START_FROM_SNAPSHOT`, unless the member has data or joins a cluster.
pub(super) fn restore_snapshot(config: &Config) -> Result<(), String> {
    let bootstrap = &config.bootstrap;
    let snapshot = (config.bitnami.as_ref()).and_then(|bitnami| bitnami.snapshot.as_ref());
    let Some(snapshot) = snapshot else {
        return Ok(());
    };
    if bootstrap.existing || may_have_data(&config.data_dir) {
        return Ok(());
    }
    if bootstrap.auto.is_enabled {
        return Err("ETCD_START_FROM_SNAPSHOT requires ETCD_INITIAL_CLUSTER_STATE=new".to_owned());
    }
    let members: Vec<_> = (bootstrap.initial_cluster.iter())
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    let peer_urls = show_list(&config.urls.advertise_peer);
    let mut restore = super::tool("etcdutl");
    restore.args(["snapshot", "restore"]).arg(snapshot);
    restore.args(["--name", &config.name]);
    restore.args(["--initial-cluster", &members.join(",")]);
    restore.args(["--initial-cluster-token", &bootstrap.token]);
    restore.args(["--initial-advertise-peer-urls", &peer_urls]);
    restore.arg("--data-dir").arg(&config.data_dir);
    if let Some(dir) = &config.wal_dir {
        restore.arg("--wal-dir").arg(dir);
    }
    match restore.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(format!(
            "cannot restore {}; check ETCD_INIT_SNAPSHOT_FILENAME and ETCD_INIT_SNAPSHOTS_DIR, or \
             remove ETCD_START_FROM_SNAPSHOT to start empty",
            snapshot.display()
        )),
        Err(why) => Err(format!("cannot run etcdutl: {why}")),
    }
}
