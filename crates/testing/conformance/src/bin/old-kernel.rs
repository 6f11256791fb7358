//! Runs a program without the system calls that are newer than Linux 3.10.
//!
//! ```text
//! old-kernel ENOSYS|EPERM|locked PROGRAM [ARGUMENT]...
//! ```
//!
//! An old kernel returns ENOSYS, and an old seccomp profile EPERM. `locked` is such a profile that
//! also forbids further filters. A newer call that has no documented fallback kills the program.

#[cfg(target_os = "linux")]
fn main() -> std::io::Result<()> {
    use std::os::unix::process::CommandExt as _;

    const LAST_OLD_CALL: libc::c_long = libc::SYS_finit_module;
    let mut args = std::env::args_os().skip(1);
    let mut denied: Vec<_> = machine::kernel::NEWER_CALLS
        .iter()
        .map(|call| call.number)
        .collect();
    let error = match args.next().unwrap_or_default().to_str() {
        Some("ENOSYS") => libc::ENOSYS,
        Some("EPERM") => libc::EPERM,
        Some("locked") => {
            denied.push(libc::SYS_prctl);
            libc::EPERM
        }
        _ => panic!("expected ENOSYS, EPERM or locked"),
    };
    let fail = libc::SECCOMP_RET_ERRNO | error as u32;
    let mut rules: Vec<_> = denied
        .into_iter()
        .map(|number| (number..=number, fail))
        .collect();
    rules.push((
        LAST_OLD_CALL + 1..=i32::MAX.into(),
        libc::SECCOMP_RET_KILL_PROCESS,
    ));
    machine::kernel::install_filter(&rules)?;
    let program = args.next().expect("a program");
    Err(std::process::Command::new(program).args(args).exec())
}

#[cfg(not(target_os = "linux"))]
fn main() {
    panic!("seccomp requires Linux");
}
