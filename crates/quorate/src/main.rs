//! The `quorate` program: sets up the process, then runs a row of the table in `commands`.

use std::process::ExitCode;

mod allocator;

#[cfg(all(feature = "dev", not(debug_assertions)))]
compile_error!("the feature `dev` adds code for tests; omit it from a release build");

#[global_allocator]
static ALLOCATOR: api::heap::Allocator<allocator::Mimalloc> =
    api::heap::Allocator(allocator::Mimalloc);

fn main() -> ExitCode {
    if let Err(why) = machine::kernel::enable_fallbacks() {
        eprintln!("Error: {why}");
        return ExitCode::FAILURE;
    }
    allocator::return_memory_soon();
    machine::memory::limit_malloc_arenas();
    contain::abort_on_other_panics();
    machine::open_files::raise_limit();
    commands::ignore_unused_signals();
    config::set_build(config::Build {
        commit: option_env!("QUORATE_COMMIT"),
        is_unoptimized: option_env!("QUORATE_OPT_LEVEL") == Some("0"),
    });
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let allocator = commands::Allocator {
        use_small_pages: allocator::use_small_pages,
        return_memory_at_rest: allocator::return_memory_at_rest,
    };
    let status = commands::run(&program, &args.collect::<Vec<_>>(), allocator);
    logging::flush();
    status
}
