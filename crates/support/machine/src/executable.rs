//! The file of the running program, for commands that copy it or start it again.
//!
//! After `ld.so PROGRAM`, the kernel's executable is the dynamic loader, and `/proc/self/exe` and
//! [`std::env::current_exe`] name that. Use this module instead of them.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// On Linux, this still leads to the executed file after an upgrade has replaced it.
const EXECUTED: &str = "/proc/self/exe";
/// The kernel appends this to the path of a file that was replaced.
const DELETED: &[u8] = b" (deleted)";

pub struct Executable {
    /// The file that the kernel has executed.
    executed: PathBuf,
    /// If that is the loader: its options, and then the path of this program.
    loader_args: Vec<OsString>,
}

impl Executable {
    /// # Errors
    /// The system does not name the file, as without `/proc`.
    pub fn find() -> io::Result<Executable> {
        let executed = std::env::current_exe()?;
        let maps = fs::read("/proc/self/maps").unwrap_or_default();
        let code = Executable::find as fn() -> io::Result<Executable>;
        let loaded = mapped_file(&maps, code as usize).filter(|file| !is_same(file, &executed));

        let mut loader_args = Vec::new();
        if let Some(program) = loaded {
            let line = fs::read("/proc/self/cmdline")?;
            loader_args = loader_options(&line, std::env::args_os().len());
            loader_args.push(OsStr::from_bytes(program).to_owned());
        }
        Ok(Executable {
            executed,
            loader_args,
        })
    }

    /// The dynamic loader, if the user has started this program through it.
    #[must_use]
    pub fn loader(&self) -> Option<&Path> {
        (!self.loader_args.is_empty()).then_some(&self.executed)
    }

    /// The content of this program's file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        match self.loader_args.last() {
            Some(program) => fs::read(program),
            None => fs::read(self.running()),
        }
    }

    /// Starts this program again by its path, and through the same loader.
    #[must_use]
    pub fn command(&self) -> Command {
        self.command_of(&self.executed)
    }

    /// Like [`Executable::command`], but starts the running version even after an upgrade, if the
    /// system can. The process may be named `exe`.
    #[must_use]
    pub fn command_of_same_version(&self) -> Command {
        self.command_of(self.running())
    }

    fn command_of(&self, file: &Path) -> Command {
        let mut command = Command::new(file);
        command.args(&self.loader_args);
        command
    }

    fn running(&self) -> &Path {
        let link = Path::new(EXECUTED);
        if link.exists() { link } else { &self.executed }
    }
}

/// The path in the line `START-END MODE OFFSET DEVICE INODE PATH` that covers `address`.
fn mapped_file(maps: &[u8], address: usize) -> Option<&[u8]> {
    maps.split(|byte| *byte == b'\n').find_map(|line| {
        let mut fields = line.splitn(6, |byte| *byte == b' ');
        let (start, end) = str::from_utf8(fields.next()?).ok()?.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        let path = fields.nth(4)?.trim_ascii_start();
        (range.contains(&address) && path.starts_with(b"/")).then(|| without_deleted(path))
    })
}

/// Compares only the file names, because an overlay file system may map a file of a lower layer.
fn is_same(mapped: &[u8], executed: &Path) -> bool {
    let executed = without_deleted(executed.as_os_str().as_bytes());
    let name = |path| Path::new(OsStr::from_bytes(path)).file_name();
    name(mapped) == name(executed)
}

fn without_deleted(path: &[u8]) -> &[u8] {
    path.strip_suffix(DELETED).unwrap_or(path)
}

/// The words between the loader and the program, which sees only the last `own_count` words.
fn loader_options(command_line: &[u8], own_count: usize) -> Vec<OsString> {
    let line = command_line.strip_suffix(b"\0").unwrap_or(command_line);
    let words = Vec::from_iter(line.split(|byte| *byte == 0));
    let options = words.iter().take(words.len().saturating_sub(own_count));
    let options = options.skip(1).map(|word| OsStr::from_bytes(word).into());
    options.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_was_started_directly_has_no_loader() {
        assert_eq!(Executable::find().unwrap().loader(), None);
    }

    #[test]
    fn the_file_of_an_address_may_have_spaces_and_be_replaced() {
        let maps = b"1000-2000 r-xp 00000000 fe:00 7      /lib/ld.so\n\
                     2000-3000 r-xp 00001000 fe:00 8      /my files/quorate (deleted)\n\
                     3000-4000 rw-p 00000000 00:00 0 \n";
        assert_eq!(mapped_file(maps, 0x2000), Some(&b"/my files/quorate"[..]));
        assert_eq!(mapped_file(maps, 0x3000), None);
    }

    #[test]
    fn the_loader_keeps_its_options() {
        let line = b"ld.so\0--library-path\0/opt/lib\0./quorate\0template\0\0";
        assert_eq!(loader_options(line, 3), ["--library-path", "/opt/lib"]);
        assert!(loader_options(b"ld.so\0./quorate\0", 1).is_empty());
    }
}
