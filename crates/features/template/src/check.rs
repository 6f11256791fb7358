//! Runs a definition's commands, and makes a check that reads the live file test the new one.

use std::path::Path;

use tokio::sync::RwLock;

use crate::destination::{Destination, Staged};
use crate::process::{self, Failed};
use crate::{Definition, Failure};

const VARIABLE: &str = "STAGED_FILE";

/// No other command of this process may see a file that is only on trial.
static FILES: RwLock<()> = RwLock::const_new(());

pub(crate) struct Verdict {
    pub result: Result<(), Failure>,
    /// Whether the check reads the destination, and not the staged file.
    pub reads_live_file: bool,
}

impl Definition {
    /// Whether the text of the check alone shows that it cannot test the staged file.
    pub fn checks_live_file(&self) -> bool {
        let name = self.dest.file_name().unwrap_or_default().to_string_lossy();
        let is_boundary = |c: char| c.is_whitespace() || "/'\"=<;".contains(c);
        (self.check.as_deref()).is_some_and(|check| {
            !check.contains(VARIABLE) && check.split(is_boundary).any(|word| word == name)
        })
    }
}

/// With `may_replace`, a check of the live file is repeated with the staged one in its place.
pub(crate) async fn check(
    definition: &Definition,
    destination: &Destination,
    staged: &Staged,
    may_replace: bool,
) -> Verdict {
    let command = definition.check.as_deref().unwrap_or_default();
    let (staged_path, live_path) = (staged.path(), destination.path());
    let run = async || {
        let opened = [&staged_path, &live_path].map(|path| match command.contains(VARIABLE) {
            true => Opened(None),
            false => Opened::watch(path),
        });
        let variables = [(VARIABLE, staged_path.as_os_str())];
        let result = process::shell(command, &variables, definition.timeout).await;
        (result.map_err(Failure::Check), opened.map(Opened::has_been))
    };
    let verdict = |result, reads_live_file| Verdict {
        result,
        reads_live_file,
    };

    let (first, [reads_staged, reads_live]) = {
        let _shared = FILES.read().await;
        run().await
    };
    let is_named = definition.checks_live_file();
    if command.contains(VARIABLE) || reads_staged || !(reads_live || is_named) {
        return verdict(first, false);
    }
    if !may_replace {
        return verdict(Err(Failure::LiveCheck), true);
    }

    let _alone = FILES.write().await;
    let _trial = match destination.on_trial(staged) {
        Ok(trial) => trial,
        Err(why) => return verdict(Err(why), true),
    };
    match run().await {
        // Another process had opened it.
        (_, [_, false]) if !is_named => verdict(first, false),
        (second, _) => verdict(second, true),
    }
}

pub(crate) async fn reload(command: &str, limit: std::time::Duration) -> Result<(), Failed> {
    let _shared = FILES.read().await;
    process::shell(command, &[], limit).await
}

/// Notices whether any process opens a file, on Linux only.
struct Opened(Option<std::os::fd::OwnedFd>);

impl Opened {
    #[cfg(target_os = "linux")]
    fn watch(path: &Path) -> Opened {
        use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        Opened(events.filter(|events| inotify::add_watch(events, path, WatchFlags::OPEN).is_ok()))
    }

    #[cfg(not(target_os = "linux"))]
    fn watch(_: &Path) -> Opened {
        Opened(None)
    }

    fn has_been(self) -> bool {
        (self.0).is_some_and(|events| rustix::io::read(events, &mut [0_u8; 512]).is_ok())
    }
}
