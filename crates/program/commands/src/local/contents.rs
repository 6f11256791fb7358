//! Everything that an installation consists of. The texts are the package's own, from `packaging/`.

use std::path::{Path, PathBuf};

pub(crate) const BINARY: &str = "/usr/bin/quorate";
pub(crate) const SERVER_LINK: &str = "/usr/bin/etcd";
pub(crate) const LINKS: &[&str] = &[SERVER_LINK, "/usr/bin/etcdctl", "/usr/bin/etcdutl"];
pub(crate) const LINK_TARGET: &str = "quorate";

/// The name of both the user and the group.
pub(crate) const USER: &str = "etcd";
pub(crate) const HOME: &str = "/var/lib/etcd";

pub(crate) const MEMBER_UNIT: &str = "etcd.service";
/// The operator's units, which override the installed ones, and the links that enable units.
pub(crate) const LOCAL_UNITS: &str = "/etc/systemd/system";

/// A file of `packaging/`.
pub(crate) struct Packaged {
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
}

macro_rules! packaged {
    ($name:literal) => {
        Packaged {
            name: $name,
            text: include_str!(concat!("../../../../../packaging/", $name)),
        }
    };
}

/// An upgrade restarts them in this order. A template stands for all its instances.
#[rustfmt::skip]
pub(crate) const UNITS: &[Packaged] = &[
    packaged!("quorate-agent.service"),
    packaged!("quorate-leave.service"),
    packaged!("quorate-template.service"),
    packaged!("etcd.service"),
];

const CONF: Packaged = packaged!("etcd.conf");

pub(crate) struct Directory {
    pub(crate) path: &'static str,
    pub(crate) mode: u32,
    /// Both the user and the group.
    pub(crate) owner: &'static str,
}

/// As in `prepare_service` of `service.sh`.
#[rustfmt::skip]
pub(crate) const DIRECTORIES: &[Directory] = &[
    Directory { path: HOME, mode: 0o700, owner: USER },
    Directory { path: "/var/log/etcd", mode: 0o750, owner: USER },
    Directory { path: "/var/lib/quorate-agent", mode: 0o700, owner: USER },
    Directory { path: "/etc/etcd/services.d", mode: 0o755, owner: "root" },
    Directory { path: "/etc/etcd/templates.d", mode: 0o755, owner: "root" },
];

pub(crate) fn unit_path(name: &str) -> PathBuf {
    Path::new("/usr/lib/systemd/system").join(name)
}

/// The text of the installed unit `name`.
pub(crate) fn unit_text(name: &str) -> Option<&'static str> {
    let unit = UNITS.iter().find(|unit| unit.name == name);
    unit.map(|unit| unit.text)
}

/// The default `etcd.conf`. Only a new member compacts, as in `keep_all_history` of `service.sh`.
pub(crate) fn default_conf(is_new_member: bool) -> String {
    if is_new_member {
        return CONF.text.to_owned();
    }
    CONF.text.replace(
        "\nETCD_AUTO_COMPACTION_RETENTION=\"1h\"\n",
        "\n#ETCD_AUTO_COMPACTION_RETENTION=\"0\"\n",
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const DEB: Packaged = packaged!("Cargo.toml");
    const RPM: Packaged = packaged!("rpm/quorate.spec");
    const FUNCTIONS: Packaged = packaged!("service.sh");
    const SCRIPT: Packaged = packaged!("../scripts/package.sh");

    /// `/usr/share` holds documentation, completions and the sources of the packages' scripts.
    fn is_compared(path: &str) -> bool {
        !path.starts_with("/usr/share/") && !path.starts_with("/usr/bin/")
    }

    fn unit_paths() -> BTreeSet<String> {
        let paths = UNITS.iter().map(|unit| unit_path(unit.name));
        paths.map(|path| path.display().to_string()).collect()
    }

    #[test]
    fn the_table_has_every_file_of_the_deb() {
        let assets = DEB.text.lines().filter_map(|line| {
            let fields: Vec<_> = line.trim().strip_prefix("[\"")?.split('"').collect();
            Some(format!("/{}{}", fields[2], fields[0]))
        });
        let assets: BTreeSet<_> = assets.filter(|path| is_compared(path)).collect();
        assert_eq!(assets, unit_paths());
    }

    #[test]
    fn the_table_has_every_file_of_the_rpm() {
        let (_, list) = RPM.text.split_once("\n%files\n").unwrap();
        let lines = list.lines().take_while(|line| !line.is_empty());
        let files = lines.filter(|line| !line.starts_with("%dir"));
        let files = files.filter_map(|line| line.rsplit(' ').next());
        let files = files.filter(|path| path.starts_with('/') && is_compared(path));

        let mut expected = unit_paths();
        expected.insert(format!("/etc/etcd/{}", CONF.name));
        assert_eq!(files.map(str::to_owned).collect::<BTreeSet<_>>(), expected);
    }

    #[test]
    fn the_table_has_every_link_and_directory_of_the_packages() {
        let names = LINKS.join(" ").replace("/usr/bin/", "");
        let links = format!("for name in {names}; do\n    ln -s {LINK_TARGET} ");
        assert!(SCRIPT.text.contains(&links), "{links}");

        let lines = FUNCTIONS.text.lines();
        let created = lines.filter_map(|line| Some(line.split_once("install -d ")?.1));
        let listed = DIRECTORIES.iter().map(|dir| match dir.owner {
            "root" => format!("-m {:04o} {}", dir.mode, dir.path),
            owner => format!("-m {:04o} -o {owner} -g {owner} {}", dir.mode, dir.path),
        });
        assert_eq!(created.collect::<Vec<_>>(), listed.collect::<Vec<_>>());
    }

    #[test]
    fn only_a_new_member_gets_a_retention() {
        let compacts = |text: String| text.contains("\nETCD_AUTO_COMPACTION_RETENTION=");
        assert!(compacts(default_conf(true)));
        assert!(!compacts(default_conf(false)));
    }
}
