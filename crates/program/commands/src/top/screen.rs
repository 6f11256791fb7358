//! The terminal while `quorate top` refreshes: the alternate screen, which keeps refreshes out of
//! the scrollback, and keys without Enter.

use std::io::{self, Read as _, Write as _};

use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use signal_hook::consts::{SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGWINCH};
use signal_hook::iterator::Signals;
use tokio::sync::mpsc;

const ALTERNATE_SCREEN: &str = "\x1b[?1049h";
const NORMAL_SCREEN: &str = "\x1b[?1049l";

enum Input {
    Quit,
    Signal(i32),
}

/// Restores the terminal when it is dropped, and before a signal ends or suspends the process.
pub(super) struct Screen {
    /// The modes to restore, if they were changed.
    modes: Option<Termios>,
    inputs: mpsc::Receiver<Input>,
}

impl Screen {
    pub(super) fn open() -> io::Result<Screen> {
        // While it is full, both threads wait.
        let (sender, inputs) = mpsc::channel(1);
        let keys = sender.clone();
        let mut signals = Signals::new([SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGWINCH])?;
        std::thread::Builder::new().spawn(move || {
            for signal in signals.forever() {
                let _ = sender.blocking_send(Input::Signal(signal));
            }
        })?;

        let mut screen = Screen {
            modes: None,
            inputs,
        };
        screen.enter();
        if screen.modes.is_some() {
            std::thread::Builder::new().spawn(move || {
                let mut typed = io::stdin().lock().bytes().map_while(Result::ok);
                if typed.any(|key| key.eq_ignore_ascii_case(&b'q')) {
                    let _ = keys.blocking_send(Input::Quit);
                }
            })?;
        }
        Ok(screen)
    }

    /// Returns true when the screen must be drawn again, and false when the user quits.
    pub(super) async fn wait(&mut self) -> bool {
        match self.inputs.recv().await {
            None | Some(Input::Quit) => false,
            Some(Input::Signal(SIGWINCH)) => true,
            Some(Input::Signal(signal)) => {
                self.leave();
                // This returns only if the process was suspended and continues.
                let _ = signal_hook::low_level::emulate_default_handler(signal);
                self.enter();
                true
            }
        }
    }

    fn enter(&mut self) {
        // The kernel stops a background process that changes the modes or reads a key.
        let is_foreground = termios::tcgetpgrp(io::stdin()) == Ok(rustix::process::getpgrp());
        self.modes = termios::tcgetattr(io::stdin())
            .ok()
            .filter(|_| is_foreground);
        if let Some(mut modes) = self.modes.clone() {
            modes
                .local_modes
                .remove(LocalModes::ICANON | LocalModes::ECHO);
            modes.special_codes[SpecialCodeIndex::VMIN] = 1;
            modes.special_codes[SpecialCodeIndex::VTIME] = 0;
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &modes);
        }
        send(ALTERNATE_SCREEN);
    }

    fn leave(&mut self) {
        if let Some(modes) = self.modes.take() {
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &modes);
        }
        send(NORMAL_SCREEN);
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.leave();
    }
}

fn send(sequence: &str) {
    let mut out = io::stdout().lock();
    let _ = out
        .write_all(sequence.as_bytes())
        .and_then(|()| out.flush());
}
