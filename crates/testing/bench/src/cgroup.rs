//! Runs a server in a cgroup with a memory limit.
//!
//! The cgroup is a direct child of the memory controller's mount point, in cgroup v1 or v2.
//! Creating it usually requires root. Swap is disabled, so that the limit is strict.

use crate::servers::Spec;
use anyhow::{Context, Result, bail};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The groups of this process, for [`remove_all`].
static GROUPS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// A cgroup with a memory limit. Dropping it removes the cgroup, so its processes must exit first.
#[derive(Debug)]
pub(crate) struct MemoryCgroup {
    dir: PathBuf,
    is_v2: bool,
}

/// Where the memory controller is mounted, and the version of its control groups.
#[derive(Debug, PartialEq, Eq)]
struct Controller<'a> {
    mount: &'a Path,
    is_v2: bool,
}

impl MemoryCgroup {
    /// Makes a group whose processes together may use `limit` bytes.
    pub(crate) fn create(limit: u64) -> Result<MemoryCgroup> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let Some(controller) = controller(&mounts) else {
            bail!("this machine has no control groups for memory");
        };
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("quorate-bench-{}-{number}", std::process::id());
        let dir = controller.mount.join(name);
        fs::create_dir(&dir)
            .with_context(|| format!("cannot make a control group in {}", dir.display()))?;
        groups().push(dir.clone());
        let group = MemoryCgroup {
            dir,
            is_v2: controller.is_v2,
        };
        group.set_limit(limit)?;
        Ok(group)
    }

    /// Raises or lowers the limit, in bytes.
    pub(crate) fn set_limit(&self, limit: u64) -> Result<()> {
        let (memory, swap, swap_limit) = if self.is_v2 {
            ("memory.max", "memory.swap.max", 0)
        } else {
            // In version 1 the second limit is that of memory and swap together.
            (
                "memory.limit_in_bytes",
                "memory.memsw.limit_in_bytes",
                limit,
            )
        };

        // A kernel without swap does not have that file. Version 1 refuses a combined limit below
        // the memory limit, so the first write raises it, and the second lowers it.
        let _ = self.set(swap, swap_limit);
        self.set(memory, limit)?;
        let _ = self.set(swap, swap_limit);
        Ok(())
    }

    /// The same server, started within the group.
    pub(crate) fn contain(&self, spec: &Spec) -> Spec {
        Spec {
            command: format!(
                r#"sh -c 'echo $$ >"$0" && exec "$@"' {} {}"#,
                self.dir.join("cgroup.procs").display(),
                spec.command
            ),
            ..spec.clone()
        }
    }

    fn set(&self, file: &str, value: u64) -> Result<()> {
        let path = self.dir.join(file);
        fs::write(&path, value.to_string())
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        remove(&self.dir);
    }
}

fn remove(dir: &Path) {
    // The kernel needs a moment after the end of the last process.
    for _ in 0..100 {
        if fs::remove_dir(dir).is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    groups().retain(|other| other != dir);
}

/// Removes the groups that still exist. Their processes must have been ended.
pub(crate) fn remove_all() {
    let left = std::mem::take(&mut *groups());
    for dir in left {
        remove(&dir);
    }
}

fn groups() -> std::sync::MutexGuard<'static, Vec<PathBuf>> {
    GROUPS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The mounted controller for memory. Version 1 comes first: where both are mounted, it has it.
fn controller(mounts: &str) -> Option<Controller<'_>> {
    let all = || {
        mounts.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            Some((fields.next()?, fields.next()?, fields.next()?))
        })
    };
    let v1 = all().find(|(_, kind, options)| {
        *kind == "cgroup" && options.split(',').any(|option| option == "memory")
    });
    let v2 = || all().find(|(_, kind, _)| *kind == "cgroup2");
    let (mount, kind, _) = v1.or_else(v2)?;
    Some(Controller {
        mount: Path::new(mount),
        is_v2: kind == "cgroup2",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_controller_is_found_in_both_versions() {
        let v2 = "proc /proc proc rw 0 0\ncgroup2 /sys/fs/cgroup cgroup2 rw,nosuid 0 0\n";
        let both = "cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n\
            cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n\
            cgroup /sys/fs/cgroup/memory cgroup rw,relatime,memory 0 0\n";
        let at = |mount, is_v2| {
            Some(Controller {
                mount: Path::new(mount),
                is_v2,
            })
        };
        assert_eq!(controller(v2), at("/sys/fs/cgroup", true));
        assert_eq!(controller(both), at("/sys/fs/cgroup/memory", false));
        assert_eq!(controller("proc /proc proc rw 0 0\n"), None);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_process_above_the_limit_is_killed_and_one_below_it_is_not() {
        let group = MemoryCgroup::create(16 << 20).expect("a cgroup");
        let dir = group.dir.clone();
        let succeeds = |mib: u32| {
            // The shell keeps the whole text in memory.
            let spec = Spec {
                name: "x".into(),
                command: format!(
                    "sh -c 'x=$(head -c {} /dev/zero | tr \"\\0\" x); exit 0'",
                    mib << 20
                ),
            };
            let words = crate::servers::split_words(&group.contain(&spec).command).unwrap();
            let mut command = std::process::Command::new(&words[0]);
            command.args(&words[1..]).status().unwrap().success()
        };
        assert!(succeeds(1));
        assert!(!succeeds(32));
        drop(group);
        assert!(!dir.exists());
    }
}
