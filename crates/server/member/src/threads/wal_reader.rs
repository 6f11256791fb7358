//! Reads the WAL for followers that recover from a snapshot, so that no write waits for that.

use crossbeam_channel::Receiver;
use replica::Input;
use replica::workers::WalRead;
use state::membership::id_to_hex;

use super::ReplicaHandle;
use super::metered::MeteredDisk;

/// Runs until the replica has ended.
pub(super) fn run(reads: &Receiver<WalRead>, disk: &MeteredDisk, replica: &ReplicaHandle) {
    for read in reads {
        // A read from the page cache must not count as progress of a stalled disk.
        let entries = read.run(&*disk.disk, &disk.dirs.wal).inspect_err(|fault| {
            tracing::warn!(
                "remote-peer-id" = id_to_hex(read.follower.0),
                error = fault.finding(),
                "cannot send entries from the WAL; the follower gets another snapshot"
            );
        });
        replica.leave(Input::WalRead(read, entries.ok()));
    }
}
