//! The binary `quorate`: the server, or a tool if the first argument or the program's own name says
//! so.

#![warn(unreachable_pub)]

use std::ffi::{OsString, c_long};
use std::process::ExitCode;
use std::time::Duration;

mod allocator;
mod daemon;
#[cfg(any(bundled_aws_lc, test))]
mod entropy;
mod image_user;
mod rejoin;
mod signals;
mod unit;
mod user;
mod v2_proxy;

use config::{Env, Outcome};
use member::allocator_trim::{Churn, Usage};
use member::memory::Memory;
use unit::Unit;

#[global_allocator]
static ALLOCATOR: api::heap::Allocator<allocator::Mimalloc> =
    api::heap::Allocator(allocator::Mimalloc);

fn main() -> ExitCode {
    return_memory_soon();
    contain::abort_on_other_panics();
    machine::open_files::raise_limit();
    signals::ignore_unused();
    #[cfg(bundled_aws_lc)]
    entropy::use_kernel();
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let mut args: Vec<OsString> = args.collect();
    if let Some(persona) = tool(&name.to_string_lossy(), &mut args) {
        if persona == ctl::Persona::Agent {
            use_small_pages();
        }
        return ctl::run(persona, &args);
    }
    if let Some(code) = ctl::write_documents(&args, &options()) {
        return code;
    }
    let args: Vec<String> = args
        .iter()
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();
    if args.first().is_some_and(|word| word == "gateway") {
        return proxy::gateway::run(&args[1..]);
    }
    if args.first().is_some_and(|word| word == "grpc-proxy") {
        use_small_pages();
        return proxy::grpc::run(&args[1..]);
    }
    if args.first().is_some_and(|word| word == "check-config") {
        return check_config(&args[1..]);
    }
    use_small_pages();
    if args.first().is_some_and(|word| word == "rejoin") {
        return_memory_at_rest(None);
        return rejoin::run(&args[1..]);
    }
    match config::read(&args, &Env::of_this_process()) {
        Outcome::Exit(exit) => exit.act(),
        Outcome::Run(config, notes) => serve(*config, &notes),
    }
}

/// Keeps the kernel from giving 2 MiB of memory where 4 KiB are needed. With the allocator's many
/// small areas that was a third of the memory of a member with 100,000 keys.
fn use_small_pages() {
    // An old kernel does not know the call, and the member then needs more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// `mi_option_purge_delay` in `mimalloc.h`, in milliseconds.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
/// Its usual value here, and that during [`Churn`].
const SOON_MS: c_long = 10;
const LATE_MS: c_long = 10_000;

/// Makes the allocator return freed memory to the system after 10 ms instead of a second. A busy
/// member reuses its memory before that, but then in other places, and so it needed half as much
/// again.
///
/// Must run before anything is freed: the first free page sets one deadline for all that follow it.
fn return_memory_soon() {
    return_memory_after(SOON_MS);
}

fn return_memory_after(delay_ms: c_long) {
    // SAFETY: this stores a number that the allocator reads when it frees memory.
    #[allow(unsafe_code)]
    unsafe {
        libmimalloc_sys::mi_option_set(PURGE_DELAY, delay_ms);
    }
}

/// The allocator returns memory only when something else is freed. A member at rest would keep what a
/// large compaction has freed, so a thread asks for it. The same thread notices [`Churn`].
fn return_memory_at_rest(configured_limit: Option<u64>) {
    member::allocator_trim::set_allocator(|| return_memory(true));
    let collect = move || {
        let (mut churn, mut held) = (Churn::default(), false);
        let limit = || Memory::new(configured_limit).limit();
        loop {
            std::thread::sleep(Duration::from_secs(1));
            let holds = Usage::of_this_process().is_some_and(|usage| churn.is_on(usage, limit));
            return_memory_after(if holds { LATE_MS } else { SOON_MS });
            // What was held has a late deadline, which a shorter delay does not move.
            return_memory(std::mem::replace(&mut held, holds) && !holds);
            if churn.is_over() {
                member::allocator_trim::ask();
            }
        }
    };
    // Without this thread the member only needs more memory.
    let _ = std::thread::Builder::new()
        .name("memory".into())
        .spawn(collect);
}

/// Returns free memory of the calling thread and of ended ones. With `all`, also the pages that the
/// thread would soon use again.
fn return_memory(all: bool) {
    // SAFETY: any thread may call this at any time.
    #[allow(unsafe_code)]
    unsafe {
        libmimalloc_sys::mi_collect(all);
    }
}

/// The tool that the program's name or the first argument selects. Removes that argument.
fn tool(name: &str, args: &mut Vec<OsString>) -> Option<ctl::Persona> {
    let name = name.rsplit('/').next().unwrap_or_default();
    if let Some(persona) = ctl::Persona::named(name) {
        return Some(persona);
    }
    let persona = ctl::Persona::named(args.first()?.to_str()?)?;
    args.remove(0);
    Some(persona)
}

/// The server's options, for completion and the manual page.
fn options() -> Vec<ctl::ServerOption> {
    let option = |(name, help, takes_value)| ctl::ServerOption {
        name,
        help,
        takes_value,
    };
    config::current_options().map(option).collect()
}

/// Opens the log, logs the notes about the configuration, and runs the member or the v2 proxy.
fn serve(config: config::Config, notes: &[config::Note]) -> ExitCode {
    if let Err(why) = image_user::resume(&config) {
        eprintln!("{why}");
        return ExitCode::FAILURE;
    }
    return_memory_at_rest(config.memory_limit);
    let log = match logging::Logger::open(&config.log) {
        Ok(log) => log,
        Err(why) => {
            eprintln!("cannot open the log: {why}");
            return ExitCode::FAILURE;
        }
    };
    log.install();
    for note in notes {
        log.note(note);
    }
    for line in config.not_yet() {
        log.note(&config::Note::new(config::Level::Warn, line));
    }
    match lifecycle::is_proxy(&config) {
        Ok(false) => daemon::run(&config),
        Ok(true) => v2_proxy::run(&config),
        Err(why) => fatal(why),
    }
}

/// Logs the reason for the end of the process.
#[track_caller]
fn fatal(why: String) -> ExitCode {
    logging::note(&config::Note::new(config::Level::Fatal, why));
    ExitCode::FAILURE
}

fn check_config(args: &[String]) -> ExitCode {
    let unit = Unit::find();
    let options = unit.as_ref().map(Unit::options).unwrap_or_default();
    let rehearse = |path: &str, config: &config::Config, report: &mut config::Report| {
        rehearse(
            unit.as_ref().filter(|unit| unit.reads(path)),
            config,
            report,
        );
    };
    config::check(args, &Env::of_this_process(), &options, &rehearse).act()
}

/// Takes the steps of [`serve`] that change nothing.
fn rehearse(unit: Option<&Unit>, config: &config::Config, report: &mut config::Report) {
    if let Some(user) = unit.and_then(Unit::enter) {
        report.warn(format!("checked as {user}, the user of etcd.service"));
    }
    let directories = unit.map(Unit::directories).unwrap_or_default();
    lifecycle::rehearse(config, &directories, report);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another version of the allocator could number its options in another way.
    #[test]
    #[allow(unsafe_code)]
    fn the_number_is_that_of_the_option_whose_default_is_a_second() {
        // SAFETY: this only reads a number.
        let default = unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) };
        assert_eq!(default, 1_000);
    }
}
