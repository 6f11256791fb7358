//! The service manager that started this process: systemd, or another one that sets
//! `NOTIFY_SOCKET`.

use std::io;

/// Reports that the process serves. Does nothing without a service manager.
pub fn tell_ready() {
    if let Err(why) = notify(b"READY=1") {
        tracing::warn!(error = %why, "failed to notify the service manager that the process is ready");
    }
}

fn notify(state: &[u8]) -> io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    match path.to_str().and_then(|path| path.strip_prefix('@')) {
        Some(name) => {
            let address = crate::os::abstract_address(name)?;
            socket.send_to_addr(state, &address)?;
        }
        None => {
            socket.send_to(state, path)?;
        }
    }
    Ok(())
}
