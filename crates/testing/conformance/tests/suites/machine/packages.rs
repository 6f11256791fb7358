//! The packages of the program under test. A test process builds each kind once.

use super::{Machine, run};
use conformance::programs;
use std::process::Command;
use std::sync::OnceLock;

/// Names and contents of the files.
pub struct Packages(Vec<(String, Vec<u8>)>);

pub fn debs() -> Result<&'static Packages, String> {
    static BUILT: OnceLock<Packages> = OnceLock::new();
    programs::peer("cargo-deb", "cargo-deb")?;
    let program = programs::quorate()?;
    Ok(BUILT.get_or_init(|| build("deb", &program)))
}

pub fn rpms() -> Result<&'static Packages, String> {
    static BUILT: OnceLock<Packages> = OnceLock::new();
    programs::peer("rpm", "bin/rpmbuild")?;
    let program = programs::quorate()?;
    Ok(BUILT.get_or_init(|| build("rpm", &program)))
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
        for (name, content) in &self.0 {
            machine.write(&format!("/{name}"), content);
        }
    }
}

fn build(kind: &str, program: &programs::Program) -> Packages {
    let folder = tempfile::tempdir().expect("a folder");
    run(
        Command::new(programs::repository().join("scripts/package.sh"))
            .arg(kind)
            .env("QUORATE_BIN", &program.path)
            .env("QUORATE_FAST", "1")
            .env("QUORATE_PEERS", programs::peers_folder())
            .env("QUORATE_PACKAGES", folder.path()),
    )
    .expect("package.sh");
    let files = std::fs::read_dir(folder.path()).expect("packages");
    let read = |file: std::fs::DirEntry| {
        let name = file.file_name().into_string().expect("UTF-8");
        (name, std::fs::read(file.path()).expect("a package"))
    };
    Packages(files.flatten().map(read).collect())
}
