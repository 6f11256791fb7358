//! Writes a backend file of etcd from rows that can be walked twice.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::mpsc;

use bytes::Bytes;
use storage::bolt::{Planner, Row};
use storage::disk::OsDisk;
use storage::fault::Fault;

/// Rows between the thread that reads and the one that writes.
const ROWS_AHEAD: usize = 16;

/// Takes the number of a row's bucket, its key and its value.
pub type Visit<'a> = &'a mut dyn FnMut(usize, &[u8], &[u8]) -> ControlFlow<()>;

/// `written` is that of [`storage::etcd::write_backend`].
pub fn write(
    path: &Path,
    mut planner: Planner,
    rows: impl Fn(Visit<'_>) -> Result<(), Fault> + Send,
    written: &mut dyn FnMut(u64, u64) -> Result<(), Fault>,
) -> Result<(), Fault> {
    rows(&mut |bucket, key, value| {
        planner.row(bucket, key.len(), value.len());
        ControlFlow::Continue(())
    })?;
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::sync_channel(ROWS_AHEAD);
        scope.spawn(move || {
            let read = rows(&mut |bucket, key, value| {
                let [key, value] = [key, value].map(Bytes::copy_from_slice);
                let sent = sender.send(Ok(Row { bucket, key, value }));
                sent.map_or(ControlFlow::Break(()), ControlFlow::Continue)
            });
            read.or_else(|fault| sender.send(Err(fault))).is_ok()
        });
        let (plan, rows) = (planner.finish(), receiver.into_iter());
        storage::etcd::write_backend(&OsDisk, path, plan, rows, written)
    })
}
