//! Reads or writes many sockets with one system call, by io_uring.
//!
//! Clients of HTTP/1.1 have a socket each. With a call for each read and write, a fast server gets
//! little more than half of two cores. Where io_uring is not allowed, as in most containers, each
//! socket gets its own call, with the same results. Nothing here waits for a socket.

use io_uring::{IoUring, opcode, squeue, types};
use rustix::net::{RecvFlags, SendFlags};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Most sockets in one batch.
pub const SOCKETS_MAX: usize = 64;

const RECEIVE: RecvFlags = RecvFlags::DONTWAIT;
const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The calls of one thread.
pub struct Batch {
    ring: Option<IoUring>,
}

impl Batch {
    pub fn new() -> Batch {
        let ring = IoUring::new(SOCKETS_MAX as u32).ok();
        // Since Linux 5.7. Some earlier ones have rings, but not for sockets.
        let ring = ring.filter(|ring| ring.params().is_feature_fast_poll());
        Batch { ring }
    }

    /// Reads once from each socket. Returns the numbers of bytes, in the same order.
    #[allow(unsafe_code)]
    pub fn receive(&mut self, reads: &mut [(BorrowedFd<'_>, &mut [u8])]) -> Vec<io::Result<usize>> {
        let is_worth_it = reads.len() > 1;
        let reads = reads.iter_mut();
        let Some(ring) = self.ring.as_mut().filter(|_| is_worth_it) else {
            return reads
                .map(|(socket, room)| Ok(rustix::net::recv(socket, &mut **room, RECEIVE)?.0))
                .collect();
        };
        let entries = reads.map(|(socket, room)| {
            opcode::Recv::new(types::Fd(socket.as_raw_fd()), room.as_mut_ptr(), size(room))
                .flags(RECEIVE.bits().cast_signed())
                .build()
        });
        // SAFETY: sockets and buffers are borrowed until this function returns.
        unsafe { run(ring, entries) }
    }

    /// Writes once to each socket. Returns the numbers of bytes, in the same order.
    #[allow(unsafe_code)]
    pub fn send(&mut self, writes: &[(BorrowedFd<'_>, &[u8])]) -> Vec<io::Result<usize>> {
        let Some(ring) = self.ring.as_mut().filter(|_| writes.len() > 1) else {
            return writes
                .iter()
                .map(|(socket, data)| Ok(rustix::net::send(socket, data, SEND)?))
                .collect();
        };
        let entries = writes.iter().map(|(socket, data)| {
            opcode::Send::new(types::Fd(socket.as_raw_fd()), data.as_ptr(), size(data))
                .flags(SEND.bits().cast_signed())
                .build()
        });
        // SAFETY: sockets and buffers are borrowed until this function returns.
        unsafe { run(ring, entries) }
    }
}

fn size(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

/// Returns when the kernel has finished all entries.
///
/// # Safety
/// What the entries point to must stay valid until then.
#[allow(unsafe_code)]
unsafe fn run(
    ring: &mut IoUring,
    entries: impl Iterator<Item = squeue::Entry>,
) -> Vec<io::Result<usize>> {
    let entries = entries.zip(0..).map(|(entry, at)| entry.user_data(at));
    let entries: Vec<_> = entries.collect();
    // SAFETY: the caller's promise. If they do not fit, none is added.
    let added = unsafe { ring.submission().push_multiple(&entries) };
    added.expect("a batch fits into the ring");
    while ring.completion().len() < entries.len() {
        if let Err(why) = ring.submit_and_wait(entries.len())
            && why.kind() != io::ErrorKind::Interrupted
        {
            // A panic would free buffers that the kernel may still use.
            eprintln!("quorate-bench: io_uring: {why}");
            std::process::abort();
        }
    }
    let mut results = [0; SOCKETS_MAX];
    for done in ring.completion() {
        results[done.user_data() as usize] = done.result();
    }
    let outcome =
        |result: &i32| usize::try_from(*result).map_err(|_| io::Error::from_raw_os_error(-result));
    results[..entries.len()].iter().map(outcome).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn each_socket_gets_its_own_result_with_a_ring_and_without() {
        for mut batch in [Batch::new(), Batch { ring: None }] {
            let pair = || UnixStream::pair().expect("sockets");
            let [(open, peer), (silent, _peer), (closed, _)] = [pair(), pair(), pair()];
            let kinds = |results: Vec<io::Result<usize>>| -> Vec<_> {
                let results = results.into_iter();
                results.map(|one| one.map_err(|why| why.kind())).collect()
            };
            let sent = batch.send(&[(closed.as_fd(), b"lost"), (peer.as_fd(), b"abc")]);
            assert_eq!(kinds(sent), [Err(io::ErrorKind::BrokenPipe), Ok(3)]);
            let [mut a, mut b, mut c] = [[0; 4]; 3];
            let received = batch.receive(&mut [
                (silent.as_fd(), &mut a),
                (open.as_fd(), &mut b),
                (closed.as_fd(), &mut c),
            ]);
            assert_eq!(
                kinds(received),
                [Err(io::ErrorKind::WouldBlock), Ok(3), Ok(0)]
            );
            assert_eq!(&b, b"abc\0");
        }
    }
}
