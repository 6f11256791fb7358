//! Acts as the user of a service, so that the service can use the files that root's command writes.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};

use machine::user::User;

use super::unit::Unit;

/// Creates the directories that systemd would create before a start, if they were lost with the
/// data. Like systemd, it also makes the user the owner of a new file system that is mounted there.
pub(crate) fn make_directories(unit: &Unit, user: Option<&User>) -> Result<(), String> {
    let Some(user) = user else { return Ok(()) };
    for dir in unit
        .directories()
        .iter()
        .filter(|dir| !dir.exists() || is_unused(dir))
    {
        let owner = (Some(user.uid.as_raw()), Some(user.gid.as_raw()));
        let made = (dir.parent().map_or(Ok(()), std::fs::create_dir_all))
            .and_then(|()| {
                std::fs::DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(dir)
            })
            .and_then(|()| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700)))
            .and_then(|()| std::os::unix::fs::lchown(dir, owner.0, owner.1));
        made.map_err(|why| format!("cannot create {}: {why}", dir.display()))?;
    }
    Ok(())
}

/// Whether root owns the directory, and it has only the content of a new file system.
pub(crate) fn is_unused(dir: &std::path::Path) -> bool {
    let is_roots = dir
        .symlink_metadata()
        .is_ok_and(|found| found.is_dir() && found.uid() == 0);
    is_roots
        && dir.read_dir().is_ok_and(|mut entries| {
            entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"))
        })
}

/// Runs `step` on a new thread, as `user`.
pub(crate) fn as_user<T: Send>(
    user: Option<&User>,
    step: impl FnOnce() -> Result<T, String> + Send,
) -> Result<T, String> {
    let mut result = None;
    on_own_thread(Box::new(|| result = Some(with_user(user, step))));
    result.expect("the thread has run")
}

/// Not generic, because each instance of `spawn` takes long to compile.
fn on_own_thread(work: Box<dyn FnOnce() + Send + '_>) {
    let done = std::thread::scope(|scope| scope.spawn(work).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// Switches this thread to `user` permanently, and runs `step`.
pub(crate) fn with_user<T>(
    user: Option<&User>,
    step: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    let Some(user) = user else { return step() };
    let name = &user.name;
    let entered = user.enter();
    entered
        .map_err(|why| format!("cannot become the user {name} ({why}); run this as that user"))?;
    step().map_err(|why| format!("as the user {name}: {why}"))
}
