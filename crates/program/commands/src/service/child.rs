//! The command behind `--`: starts it, passes signals on to it, and waits for its end.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use cli::CommandError;
use machine::signals::{is_from_terminal, is_ignored, terminate_with_parent};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::sync::mpsc;

/// These end a registration without a command.
const ENDING: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];
const OTHERS: [Signal; 5] = [
    Signal::USR1,
    Signal::USR2,
    Signal::WINCH,
    Signal::ALARM,
    Signal::CHILD,
];

pub(super) struct Child {
    /// Each with its origin.
    signals: mpsc::Receiver<(i32, i32)>,
    process: Option<std::process::Child>,
}

impl Child {
    /// From now on, signals do not end this process.
    pub(super) fn catch_signals() -> Result<Child, String> {
        let failed = |why| format!("cannot handle signals: {why}");
        let caught = ENDING.iter().chain(&OTHERS).map(|signal| signal.as_raw());
        // `nohup` must go on protecting both processes.
        let caught =
            caught.filter(|signal| *signal != Signal::HUP.as_raw() || !is_ignored(Signal::HUP));
        let mut caught = SignalsInfo::<WithRawSiginfo>::new(caught).map_err(failed)?;
        // When it is full, the thread waits and the kernel keeps the signals.
        let (sender, signals) = mpsc::channel(16);
        let pass = move || {
            caught
                .forever()
                .try_for_each(|info| sender.blocking_send((info.si_signo, info.si_code)))
        };
        std::thread::Builder::new().spawn(pass).map_err(failed)?;
        Ok(Child {
            signals,
            process: None,
        })
    }

    /// Starts the command, if there is one.
    pub(super) fn start(&mut self, words: &[OsString]) -> Result<(), CommandError> {
        let Some((program, args)) = words.split_first() else {
            return Ok(());
        };
        let mut command = machine::open_files::command(program);
        // If this process is killed, the command must not go on without its registration.
        terminate_with_parent(&mut command);
        let started = command.args(args).spawn().map_err(|why| {
            // As a shell ends.
            let code = if why.kind() == std::io::ErrorKind::NotFound {
                127
            } else {
                126
            };
            CommandError::from(cli::path_error("cannot run", program.as_ref(), &why))
                .with_code(code)
        });
        self.process = Some(started?);
        Ok(())
    }

    /// Waits for the end of the command, or without one for a signal that ends this process.
    pub(super) async fn wait(&mut self) -> Result<(), CommandError> {
        self.next(false).await.unwrap_or(Ok(()))
    }

    /// Like [`Child::wait`], but keeps a SIGTERM from the command, and then returns `None`.
    pub(super) async fn wait_unless_terminated(&mut self) -> Option<Result<(), CommandError>> {
        self.next(true).await
    }

    pub(super) fn terminate(&self) {
        if let Some(process) = &self.process {
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }
    }

    async fn next(&mut self, holds_termination: bool) -> Option<Result<(), CommandError>> {
        while let Some((number, origin)) = self.signals.recv().await {
            let signal = Signal::from_named_raw(number).expect("only named signals are caught");
            let Some(process) = &mut self.process else {
                if ENDING.contains(&signal) {
                    break;
                }
                continue;
            };
            // Only this call frees the process's id, so no other process gets a signal.
            if let Some(status) = process.try_wait().transpose() {
                let code =
                    |status: ExitStatus| status.code().or(status.signal().map(|it| 128 + it));
                return Some(match status.map(code) {
                    Ok(Some(0)) => Ok(()),
                    Ok(code) => Err(CommandError::bare("", code.map_or(1, |code| code as u8))),
                    Err(why) => Err(why.to_string().into()),
                });
            }
            if holds_termination && signal == Signal::TERM {
                return None;
            }
            // The terminal has sent it to the command, too, and many programs end at once at a second one.
            let has_it = is_from_terminal(origin)
                && matches!(signal, Signal::INT | Signal::QUIT | Signal::WINCH);
            if signal != Signal::CHILD && !has_it {
                // It may just have ended.
                let _ = kill_process(Pid::from_child(process), signal);
            }
        }
        Some(Ok(()))
    }
}
