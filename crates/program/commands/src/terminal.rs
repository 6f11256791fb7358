//! The terminal at standard output.

use std::io;

use rustix::termios;

pub(crate) const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The rows and columns of the terminal at standard output.
pub(crate) fn size() -> Option<(usize, usize)> {
    let size = termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0).then(|| (size.ws_row.into(), size.ws_col.into()))
}

/// The columns of standard output, which are unlimited in a pipe or a file.
pub(crate) fn width() -> usize {
    size().map_or(usize::MAX, |(_, width)| width)
}
