//! Runs a member as the whole process: signals stop it, the service manager learns that it is ready,
//! and its end decides the exit code.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use backoff::Backoff;
use cluster::state::{Cause, Reason};
use config::{Config, Console};
use lifecycle::{End, StartError, explain, pod};
use machine::service_manager;
use transport::url::Url;

use super::{fatal, v2_proxy};
use crate::signals::{self, Signals};

/// `EX_NOINPUT` of `sysexits.h`. After this status `etcd.service` does not restart the member, which
/// would begin with an empty store.
const EXIT_DATA_GONE: u8 = 66;
/// Pause before a removed pod starts over. It limits the rate if the removal was falsely reported.
const REJOIN_PAUSE: Duration = Duration::from_millis(500);
const FAULT_PAUSE_MAX: Duration = Duration::from_secs(300);
const FAULT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), FAULT_PAUSE_MAX);

/// Runs a member until a signal, its removal or a fault ends it.
pub(crate) fn run(config: &Config) -> ExitCode {
    let signals = match Signals::handle() {
        Ok(signals) => signals,
        Err(why) => return fatal(format!("cannot handle signals: {why}")),
    };
    if pod::is_pod(config) {
        let (config, control) = (config.clone(), signals.control.clone());
        let thread = std::thread::Builder::new().name("holds".to_owned());
        if let Err(why) = thread.spawn(move || pod::watch_holds(&config, &control)) {
            return fatal(format!("cannot start a thread: {why}"));
        }
    }
    let mut backoff = FAULT_BACKOFF;
    loop {
        let begun = Instant::now();
        let (fault, pause) = match run_once(config, &signals) {
            Next::Exit(code) => return code,
            Next::Start => (None, Duration::ZERO),
            Next::Retry(fault) => {
                if begun.elapsed() > FAULT_PAUSE_MAX {
                    backoff = FAULT_BACKOFF;
                }
                (Some(fault), backoff.pause())
            }
        };
        machine::allocator_trim::ask();
        machine::allocator_trim::give();
        if pod::is_pod(config) {
            match pod::stand_by(config, &signals.control, fault.as_ref(), pause) {
                Ok(()) => {}
                Err(StartError::Stopped) => return signals::die_by(signals.first()),
                Err(why) => return fatal(why.to_string()),
            }
        }
    }
}

/// The step after a member's end.
enum Next {
    Exit(ExitCode),
    Start,
    /// Start after a pause. A pod does not exit at this fault, because its repair needs the container.
    Retry(Cause),
}

fn run_once(config: &Config, signals: &Signals) -> Next {
    let name = || signals::name(signals.first());
    // The data lacks a removal that only a peer has reported. Read this before the start clears it.
    let last_stop = lifecycle::local_member(config).cause;
    let is_known_removed = Cell::new(last_stop.is_some_and(|why| why.reason == Reason::Removed));

    let running = match lifecycle::start(config.clone(), signals.control.clone()) {
        Ok(running) => running,
        Err(StartError::Stopped) if !signals.control.is_final() => return Next::Start,
        Err(StartError::Data(why)) if pod::is_pod(config) => return Next::Retry(why),
        Err(StartError::Stopped) => {
            tracing::info!(
                signal = name(),
                "received signal while starting; shutting down"
            );
            return Next::Exit(signals::die_by(signals.first()));
        }
        Err(StartError::ClusterFull(error)) => {
            tracing::warn!(error, "discovery cluster is full, falling back to proxy");
            return Next::Exit(v2_proxy::run(config));
        }
        Err(why) => return Next::Exit(fatal(explain(config, &why.cause()))),
    };
    signals.serving();
    let end = running.serve(
        None,
        Box::new(|| {
            is_known_removed.set(false);
            service_manager::tell_ready();
            // `quorate init` and `quorate join` print their own summary.
            if config.managed_dir.is_none() {
                greet(config);
            }
        }),
    );
    if matches!(end, End::Requested) {
        match signals.control.is_final() {
            true => tracing::info!(signal = name(), "received signal; shutting down"),
            false => tracing::info!("stopping until a command in this pod has finished"),
        }
    }
    let stopped_member = running.stop(&end);
    let end = stopped_member.final_end(end);
    match end {
        End::Restart(why) => {
            tracing::warn!(reason = why.detail, "restarting the member");
            return Next::Start;
        }
        End::Requested if !signals.control.is_final() => return Next::Start,
        End::Removed if pod::is_pod(config) => {
            std::thread::sleep(REJOIN_PAUSE);
            return Next::Start;
        }
        End::Fault(why) if pod::is_pod(config) => return Next::Retry(why),
        _ => {}
    }
    stopped_member.leave();
    // After a fault, threads may still hold the sockets.
    signals.control.remove_socket_files();
    Next::Exit(match end {
        End::Requested => signals::die_by(signals.first()),
        End::Removed if is_known_removed.get() => fatal(lifecycle::REMOVED.to_owned()),
        End::Removed => ExitCode::SUCCESS,
        End::Fault(why) | End::Restart(why) => fatal(explain(config, &why)),
        End::DataGone(why) => {
            _ = fatal(explain(config, &why));
            ExitCode::from(EXIT_DATA_GONE)
        }
    })
}

/// The address of the console behind a listener, if a browser on this machine gets it there.
fn console_at(console: Console, url: &Url) -> Option<String> {
    let address = url.hostname().parse::<std::net::IpAddr>();
    let is_any = address
        .as_ref()
        .is_ok_and(|address| address.is_unspecified());
    let is_local = is_any
        || address.is_ok_and(|address| address.is_loopback())
        || url.hostname() == "localhost";
    let is_served =
        console == Console::On || console == Console::Auto && (is_local || url.is_tls());
    let host = if is_any {
        format!("127.0.0.1:{}", url.port_text())
    } else {
        url.host_port().to_owned()
    };
    (is_served && !url.is_socket()).then(|| format!("{}://{host}/console/", url.scheme().name()))
}

/// The command that runs `etcdctl` from another terminal. A build from source has no such link, and
/// may not be on the `PATH`.
fn etcdctl_command() -> String {
    let mut program = std::path::PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let name = program.file_name().unwrap_or_default();
    if !name.to_string_lossy().starts_with("quorate") {
        return "etcdctl".to_owned();
    }
    if program != name {
        program = std::path::absolute(&program).unwrap_or(program);
    }
    format!(
        "{} etcdctl",
        health::shell_quote(&program.to_string_lossy())
    )
}

/// Shows a new user on a terminal how to go on.
fn greet(config: &Config) {
    let urls = &config.urls.advertise_client;
    let shown: Vec<_> = urls.iter().map(ToString::to_string).collect();
    let mut command = etcdctl_command();
    if let Some(url) = urls.first() {
        if shown != ["http://localhost:2379"] {
            command += &format!(" --endpoints={url}");
        }
        if url.is_tls() {
            command += " --cacert=CA-FILE";
        }
    }
    let data_dir = std::path::absolute(&config.data_dir);
    let data_dir = data_dir.as_deref().unwrap_or(&config.data_dir);
    let mut rows = vec![
        ("Clients connect to", shown.join(", ")),
        ("Data directory", data_dir.display().to_string()),
        ("Try it", format!("{command} put hello world")),
    ];
    let listened = [&config.urls.listen_client_http, &config.urls.listen_client];
    let listened = listened.into_iter().find(|urls| !urls.is_empty());
    let console = listened
        .into_iter()
        .flatten()
        .find_map(|url| console_at(config.console, url));
    rows.extend(console.map(|link| ("Web console", link)));
    let title = concat!("Quorate ", env!("CARGO_PKG_VERSION"), " is ready.");
    logging::greet(title, &rows);
}
