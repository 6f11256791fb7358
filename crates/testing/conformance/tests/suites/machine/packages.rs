//! The packages of the program under test. A run builds each kind once, for all its tests.

use super::{Machine, run};
use conformance::{programs, suite};
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

/// The directory with the files.
pub struct Packages(PathBuf);

pub fn debs() -> Result<Packages, String> {
    programs::peer("cargo-deb", "cargo-deb")?;
    build_once("deb")
}

pub fn rpms() -> Result<Packages, String> {
    programs::peer("rpm", "bin/rpmbuild")?;
    build_once("rpm")
}

/// Gives a machine `rpm` and `dnf`. As on Red Hat 8 and later, `yum` is a link to `dnf`.
pub fn install_dnf(machine: &Machine) -> Result<(), String> {
    let rpm = programs::peer("rpm", "root/usr/bin/rpm")?.path;
    machine.bring(rpm.ancestors().nth(3).expect("root"), "/rpm");
    machine.write("/base.spec", include_bytes!("base.spec"));
    machine.insist(
        "set -e
         cp -a /rpm/usr /rpm/etc /
         ldconfig
         ln -sf dnf /usr/bin/yum
         rpmbuild --quiet -bb --define '_rpmdir /base' /base.spec
         rpm --install /base/*/*.rpm",
    );
    machine.write("/etc/dnf/vars/releasever", b"7\n");
    Ok(())
}

impl Packages {
    /// Writes the files into `/`, where the machine's commands run.
    pub fn put_on(&self, machine: &Machine) {
        for file in std::fs::read_dir(&self.0).expect("packages") {
            let file = file.expect("a package");
            machine.bring(&file.path(), &format!("/{}", file.file_name().display()));
        }
    }
}

fn build_once(kind: &str) -> Result<Packages, String> {
    let built = suite::run_dir()?.join(kind);
    let lock = File::create(built.with_extension("lock")).expect("a lock file");
    lock.lock().expect("the lock");

    if !built.exists() {
        // A test that is killed meanwhile must leave no incomplete packages for the others.
        let partial = built.with_extension("partial");
        run(
            Command::new(programs::repository().join("scripts/package.sh"))
                .arg(kind)
                .env("QUORATE_BIN", programs::quorate()?.path)
                .env("QUORATE_FAST", "1")
                .env("QUORATE_PEERS", programs::peers_folder())
                .env("QUORATE_PACKAGES", &partial),
        )?;
        std::fs::rename(partial, &built).expect("the packages are moved");
    }
    Ok(Packages(built))
}
