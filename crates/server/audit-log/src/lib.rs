//! The audit log: one JSON line for each call of a client that reads or changes data, or that
//! administers the cluster.
//!
//! The thread that handles a call describes it in an [`AuditEntry`]. Records collect in an
//! [`AuditBuffer`] in the thread's [`Batch`], and go to the [`Writer`]'s own thread, so no call
//! waits for the file. At most [`BATCHES_MAX`] batches wait for the writer. If it cannot keep up or
//! write, calls continue unlogged: their lines are counted, and the log itself says how many are
//! missing and where.

mod buffer;
mod entry;
mod file;
mod writer;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, Sender, bounded};
use logging::Output;
use tokio::sync::Notify;
use transport::Caller;
use transport::metrics::Counter;

pub use buffer::Api;
use buffer::AuditBuffer;
pub use entry::AuditEntry;
use file::Destination;
use writer::Writer;

/// Batches that may wait for the file, of up to [`buffer::NOTES_MAX`] lines each.
const BATCHES_MAX: usize = 512;
/// An incomplete batch is sent after this time, unless many batches are queued: then it keeps
/// gathering records.
const BATCH_TIME: Duration = Duration::from_millis(5);
/// Maximum number of empty buffers that are kept for reuse.
const SPARE_MAX: usize = 8;
/// Time that the last lines have to reach the file when the member stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The sending side of the audit log. The connection threads share it, each with its own [`Batch`].
#[derive(Debug)]
pub struct AuditLog {
    messages: Sender<Message>,
    /// Empty buffers that the writer has returned for reuse.
    spare: Receiver<AuditBuffer>,
    /// Lines that were not written: the file was too slow, or writing failed.
    pub dropped: Arc<Counter>,
    writer: Option<JoinHandle<()>>,
}

enum Message {
    AuditBuffer(AuditBuffer),
    /// No more lines follow. The writer replies once it has written all of them.
    Close(Sender<()>),
}

impl AuditLog {
    /// Opens the destination of `--audit-log`, and starts the thread that writes to it.
    ///
    /// # Errors
    /// The file can't be opened, or the thread can't be started. The text names the option.
    pub fn start(output: &Output) -> Result<Arc<Self>, String> {
        let failed = |why: io::Error| format!("--audit-log: {why}");
        let destination = Destination::open(output).map_err(failed)?;
        let (mut log, writer) = AuditLog::new();
        let thread = std::thread::Builder::new().name("audit".into());
        let thread = thread.spawn(move || writer.run(destination));
        log.writer = Some(thread.map_err(failed)?);
        Ok(Arc::new(log))
    }

    fn new() -> (Self, Writer) {
        let (sender, messages) = bounded(BATCHES_MAX);
        let (giver, spare) = bounded(SPARE_MAX);
        let log = AuditLog {
            messages: sender,
            spare,
            dropped: Arc::default(),
            writer: None,
        };
        let writer = Writer {
            dropped: log.dropped.clone(),
            messages,
            spare: giver,
        };
        (log, writer)
    }

    /// Writes the queued records, and ends the thread. Waits at most a second to queue that
    /// request, and a second for its completion.
    pub fn close(&self) {
        // Give the threads that still serve clients time to flush their last records.
        std::thread::sleep(2 * BATCH_TIME);
        let (written, all) = bounded(1);
        let close = Message::Close(written);
        if self.messages.send_timeout(close, CLOSE_TIMEOUT).is_ok() {
            let _ = all.recv_timeout(CLOSE_TIMEOUT);
        }
    }
}

impl Drop for AuditLog {
    /// Waits for the thread, without a time limit.
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take() {
            // Fails if it has ended already.
            let _ = self.messages.send(Message::Close(bounded(1).0));
            let _ = writer.join();
        }
    }
}

/// The pending audit records of one connection thread.
pub struct Batch {
    log: Arc<AuditLog>,
    records: RefCell<AuditBuffer>,
    /// The client of the last record.
    client: RefCell<Option<Rc<Caller>>>,
    /// Notified when the first record is added.
    begun: Notify,
    /// Memory for the next line.
    spare: Cell<Vec<u8>>,
    /// Calls dropped since the last buffer was sent.
    dropped: Cell<u64>,
    clock: Cell<Option<Clock>>,
}

/// A recent reading of the wall clock.
#[derive(Clone, Copy)]
struct Clock {
    read: Instant,
    /// Microseconds since 1970.
    time: u64,
}

impl Batch {
    pub fn new(log: Arc<AuditLog>) -> Rc<Self> {
        Rc::new(Batch {
            log,
            records: RefCell::default(),
            client: RefCell::default(),
            begun: Notify::new(),
            spare: Cell::default(),
            dropped: Cell::default(),
            clock: Cell::default(),
        })
    }

    /// Sends incomplete batches on a timer. Runs beside the connections of the thread, and never
    /// returns.
    pub async fn run(&self) {
        loop {
            self.begun.notified().await;
            tokio::time::sleep(BATCH_TIME).await;
            self.time_is_up();
        }
    }

    fn time_is_up(&self) {
        if self.log.messages.len() < BATCHES_MAX / 2 {
            self.pass_on();
        } else {
            self.begun.notify_one();
        }
    }

    /// Sends the buffered records to the writer.
    fn pass_on(&self) {
        let dropped = self.dropped.take();
        if dropped == 0 && self.records.borrow().is_empty() {
            return;
        }

        let next = self.log.spare.try_recv().unwrap_or_default();
        let mut records = self.records.replace(next);
        self.client.take();
        records.dropped = dropped;

        if let Err(refused) = self.log.messages.try_send(Message::AuditBuffer(records)) {
            let Message::AuditBuffer(records) = refused.into_inner() else {
                return;
            };
            let lost = records.len() as u64;
            self.log.dropped.add(lost);
            self.dropped.set(dropped + lost);
            // Restart the timer, so that the loss is reported even if no further call arrives.
            self.begun.notify_one();
        }
    }

    /// Adds a call that ended at `now`. See [`buffer::AuditRecord`] for the other arguments.
    fn push(&self, now: Instant, api: Api, is_ok: bool, caller: &Rc<Caller>, fields: &[u8]) {
        let time = self.time(now);
        let mut records = self.records.borrow_mut();
        if records.is_empty() {
            self.begun.notify_one();
        }

        let mut client = self.client.borrow_mut();
        let is_last = client.as_ref().is_some_and(|last| Rc::ptr_eq(last, caller));
        records.push(time, api, is_ok, (!is_last).then_some(&**caller), fields);
        if !is_last {
            *client = Some(caller.clone());
        }

        if records.is_complete() {
            drop((records, client));
            self.pass_on();
        }
    }

    /// Converts a recent instant to microseconds since 1970. Reads the wall clock once a second.
    fn time(&self, now: Instant) -> u64 {
        if let Some(clock) = self.clock.get()
            && let Some(since) = now.checked_duration_since(clock.read)
            && since.as_secs() == 0
        {
            return clock.time + u64::from(since.subsec_micros());
        }

        let time = (SystemTime::now() - now.elapsed()).duration_since(SystemTime::UNIX_EPOCH);
        let time = time.unwrap_or_default().as_micros() as u64;
        self.clock.set(Some(Clock { read: now, time }));
        time
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.pass_on();
    }
}

#[cfg(test)]
mod tests {
    use proto::methods::Method;
    use serde_json::{Value, json};
    use transport::Protocols;
    use transport::listen::Remote;

    use super::buffer::NOTES_MAX;
    use super::entry::{OPERATIONS_MAX, TEXT_MAX};
    use super::file::FOLLOW;
    use super::writer::{LineWriter, STAMP};
    use super::*;

    const PUT: Api = Api::Rpc(Method::Put);

    fn batch() -> (Rc<Batch>, Writer) {
        let (log, writer) = AuditLog::new();
        (Batch::new(Arc::new(log)), writer)
    }

    fn caller(address: &str) -> Rc<Caller> {
        let remote = Remote {
            address: address.parse().ok(),
            ..Remote::default()
        };
        Rc::new(Caller::new(Protocols::Both, remote))
    }

    fn text((batch, writer): &(Rc<Batch>, Writer)) -> String {
        batch.pass_on();
        let Ok(Message::AuditBuffer(records)) = writer.messages.try_recv() else {
            panic!("no notes");
        };
        let mut lines = LineWriter::new(Destination::Stderr, writer.dropped.clone());
        lines.push(&records);
        lines.text()
    }

    /// The lines of a batch without their times.
    fn lines(batch: &(Rc<Batch>, Writer)) -> Vec<Value> {
        let text = text(batch);
        let parsed = text.lines().map(|line| {
            let mut line: Value = serde_json::from_str(line).expect("JSON");
            let time = line.as_object_mut().expect("an object").remove("ts");
            assert_eq!(time.expect("a time").as_str().map(str::len), Some(STAMP));
            line
        });
        parsed.collect()
    }

    #[test]
    fn whatever_clients_send_a_line_is_short_and_json() {
        let batch = batch();
        let mut line = AuditEntry::new(&batch.0, PUT, &caller("10.0.200.1:2379"));
        line.bytes("key", b"a\"\\\n\x00\xc3\xa9");
        line.bytes("range_end", b"\xff\x01");
        line.bytes("name", "\u{e9}".repeat(TEXT_MAX).as_bytes());
        line.number("limit", i64::MIN);
        line.array("ops", |line| {
            for _ in 0..1_000 {
                line.object("put", |line| line.bytes("key", &[b'k'; 100]));
            }
        });
        line.end("OK", Instant::now());
        let text = text(&batch);
        assert!(text.len() < 2 * OPERATIONS_MAX, "{} bytes", text.len());
        let line: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(line["key"], "a\"\\\n\u{0}\u{e9}");
        assert_eq!(line["range_end_hex"], "ff01");
        assert_eq!(line["name"], "\u{e9}".repeat(TEXT_MAX / 2));
        assert_eq!(line["name_bytes"], 2 * TEXT_MAX);
        assert_eq!(line["limit"], i64::MIN);
        assert_eq!(line["remote"], "10.0.200.1:2379");
        let ops = line["ops"].as_array().expect("an array");
        assert_eq!(ops.last(), Some(&json!({"op": "more"})));
        assert_eq!(line["result"], "OK");
    }

    #[test]
    fn a_call_whose_client_has_gone_has_a_line() {
        let batch = batch();
        drop(AuditEntry::new(&batch.0, PUT, &caller("10.0.200.1:2379")));
        let expected = json!({
            "method": "/etcdserverpb.KV/Put",
            "remote": "10.0.200.1:2379",
            "result": "Canceled",
        });
        assert_eq!(lines(&batch), [expected]);
    }

    #[test]
    fn lines_without_room_are_dropped_and_counted_where_they_are_missing() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let ((batch, writer), caller) = (batch(), caller("10.0.0.1:1"));
        let log = &batch.log;
        let call = || AuditEntry::new(&batch, PUT, &caller).end("OK", Instant::now());
        let room = BATCHES_MAX * NOTES_MAX;
        (0..room + 3).for_each(|_| call());
        batch.pass_on();
        assert_eq!(log.dropped.get(), 3);
        let output = Output::File(file.path().to_owned());
        let destination = Destination::open(&output).expect("a file");
        let writing = std::thread::spawn(move || writer.run(destination));
        // Some have room soon.
        while log.messages.is_full() {
            std::thread::yield_now();
        }
        call();
        batch.pass_on();
        log.close();
        writing.join().expect("it has ended");
        let text = std::fs::read_to_string(file.path()).expect("text");
        let last: Vec<&str> = text.lines().skip(room).collect();
        assert!(last[0].ends_with(",\"dropped\":3}"), "{last:?}");
        assert!(last[1].contains("KV/Put"), "{last:?}");
        assert_eq!(last.len(), 2);
        call();
        batch.pass_on();
        assert_eq!(log.dropped.get(), 4, "nobody writes it");
    }

    #[test]
    fn few_lines_wait_together_while_the_file_is_slow() {
        let ((batch, writer), caller) = (batch(), caller("10.0.0.1:1"));
        for _ in 0..BATCHES_MAX {
            AuditEntry::new(&batch, PUT, &caller).end("OK", Instant::now());
            batch.time_is_up();
        }
        assert_eq!(writer.messages.len(), BATCHES_MAX / 2);
        assert_eq!(batch.log.dropped.get(), 0);
    }

    #[test]
    fn a_file_that_was_renamed_gets_a_successor() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, old) = (folder.path().join("audit"), folder.path().join("old"));
        let output = Output::File(path.clone());
        let mut destination = Destination::open(&output).expect("a file");
        assert!(destination.write(b"1\n"));
        std::fs::rename(&path, &old).expect("renamed");
        std::thread::sleep(FOLLOW);
        assert!(destination.write(b"2\n"));
        let read = |path| std::fs::read(path).expect("a file");
        assert_eq!((read(&old), read(&path)), (b"1\n".into(), b"2\n".into()));
        // Without a place for the next one, lines are lost, and not written into the deleted file.
        drop(folder);
        std::thread::sleep(FOLLOW);
        assert!(!destination.write(b"3\n"));
        assert!(!destination.write(b"4\n"));
    }

    #[test]
    fn after_a_failed_write_a_line_tells_how_many_are_missing() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a/audit");
        std::fs::create_dir(folder.path().join("a")).expect("a folder");
        let destination = Destination::open(&Output::File(path.clone())).expect("a file");
        let ((batch, writer), caller) = (batch(), caller("10.0.0.1:1"));
        let mut lines = LineWriter::new(destination, writer.dropped.clone());
        let mut write = |calls| {
            for _ in 0..calls {
                AuditEntry::new(&batch, PUT, &caller).end("OK", Instant::now());
            }
            batch.pass_on();
            if let Ok(Message::AuditBuffer(records)) = writer.messages.try_recv() {
                lines.push(&records);
            }
            lines.write();
        };
        // The file is gone, and there is no place for another one.
        std::fs::remove_dir_all(folder.path().join("a")).expect("removed");
        std::thread::sleep(FOLLOW);
        write(3);
        write(2);
        assert_eq!(batch.log.dropped.get(), 5);
        std::fs::create_dir(folder.path().join("a")).expect("a folder");
        write(1);
        let text = std::fs::read_to_string(path).expect("text");
        let written: Vec<&str> = text.lines().collect();
        assert!(written[0].ends_with(",\"dropped\":5}"), "{text}");
        assert_eq!(written.len(), 2);
    }

    #[test]
    fn two_failed_writes_within_a_batch_are_both_reported() {
        let folder = tempfile::tempdir().expect("a folder");
        let output = Output::File(folder.path().join("audit"));
        let destination = Destination::open(&output).expect("a file");
        let (batch, writer) = batch();
        let caller = caller("10.0.0.1:1");
        let mut lines = LineWriter::new(destination, writer.dropped.clone());
        let push = |lines: &mut LineWriter, calls| {
            for _ in 0..calls {
                AuditEntry::new(&batch, PUT, &caller).end("OK", Instant::now());
            }
            batch.pass_on();
            for message in writer.messages.try_iter() {
                if let Message::AuditBuffer(records) = message {
                    lines.push(&records);
                }
            }
        };
        drop(folder);
        std::thread::sleep(FOLLOW);

        // The first write fails when the buffer is full, and the second has the rest of that batch.
        let mut calls = 0;
        while writer.dropped.get() == 0 {
            push(&mut lines, 100);
            calls += 100;
        }
        lines.write();
        assert_eq!(writer.dropped.get(), calls);

        push(&mut lines, 1);
        let text = lines.text();
        assert!(text.contains(&format!(",\"dropped\":{calls}}}")), "{text}");
    }

    #[test]
    fn large_writes_go_on_where_small_ones_ended() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("audit");
        let destination = Destination::open(&Output::File(path.clone())).expect("a file");
        let ((batch, writer), caller) = (batch(), caller("10.0.0.1:1"));
        let mut lines = LineWriter::new(destination, writer.dropped.clone());
        let mut number = 0;
        for calls in [1, 5_000, 10_000, 3, 7_000] {
            for _ in 0..calls {
                let mut line = AuditEntry::new(&batch, PUT, &caller);
                line.number("lease", number);
                line.end("OK", Instant::now());
                number += 1;
            }
            batch.pass_on();
            for message in writer.messages.try_iter() {
                if let Message::AuditBuffer(records) = message {
                    lines.push(&records);
                }
            }
            lines.write();
        }
        let text = std::fs::read_to_string(path).expect("text");
        assert_eq!(text.lines().count() as i64, number);
        for (line, number) in text.lines().zip(0..) {
            let line: Value = serde_json::from_str(line).expect("JSON");
            assert_eq!(
                line.get("lease").and_then(Value::as_i64).unwrap_or(0),
                number
            );
        }
    }

    #[test]
    fn a_line_begins_with_its_own_client_and_method() {
        let batch = batch();
        let (ann, ben) = (caller("10.0.0.1:1"), caller("[::1]:9"));
        for (api, caller) in [(PUT, &ann), (PUT, &ann), (Api::V2, &ann), (Api::V2, &ben)] {
            AuditEntry::new(&batch.0, api, caller).end("200", Instant::now());
        }
        let expected = [
            ("/etcdserverpb.KV/Put", "10.0.0.1:1"),
            ("/etcdserverpb.KV/Put", "10.0.0.1:1"),
            ("v2", "10.0.0.1:1"),
            ("v2", "[::1]:9"),
        ];
        let expected = expected
            .map(|(method, remote)| json!({"method": method, "remote": remote, "result": "200"}));
        assert_eq!(lines(&batch), expected);
        // The next batch repeats the client.
        AuditEntry::new(&batch.0, PUT, &ben).end("OK", Instant::now());
        assert_eq!(lines(&batch)[0]["remote"], "[::1]:9");
    }

    #[test]
    fn times_look_like_those_of_the_log_and_follow_the_systems_clock() {
        let (batch, caller, now) = (batch(), caller("10.0.0.1:1"), Instant::now());
        let time = 1_250_000;
        batch.0.clock.set(Some(Clock { read: now, time }));
        for after in [0, 749_999, 750_000] {
            let now = now + Duration::from_micros(after);
            AuditEntry::new(&batch.0, PUT, &caller).end("OK", now);
        }
        let text = text(&batch);
        let times: Vec<&str> = text.lines().map(|line| &line[7..7 + STAMP]).collect();
        let expected = [
            "1970-01-01T00:00:01.250000Z",
            "1970-01-01T00:00:01.999999Z",
            "1970-01-01T00:00:02.000000Z",
        ];
        assert_eq!(times, expected);
        // After a second it asks again.
        let before = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
        let later = batch.0.time(now + Duration::from_secs(1));
        assert!(later >= before.as_micros() as u64);
    }
}
