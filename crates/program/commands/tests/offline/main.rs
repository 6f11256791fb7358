//! Tests the commands that work on files.

mod hostile_rows;
mod restore;

fn run(program: &str, args: &[String]) -> std::process::ExitCode {
    let args: Vec<_> = args.iter().map(Into::into).collect();
    let allocator = commands::Allocator {
        use_small_pages: || {},
        return_memory_at_rest: |_| {},
    };
    commands::run(program.as_ref(), &args, allocator)
}
