//! Writes the log: one line per event, as JSON in the format of etcd's zap, or as text for a
//! terminal.
//!
//! Code logs with `tracing`'s macros (`info!(revision, "compacted")`). [`Logger`] receives the
//! events and writes the lines. No field may contain values of keys, passwords or tokens: log
//! [`NOT_SHOWN`] instead. Each output has a thread and a bounded queue, so logging never waits for
//! a disk or a reader. Call [`flush`] before the process ends.
//!
//! ```text
//! {"level":"info","ts":"2026-11-23T08:45:01.123456Z","caller":"server/serve.rs:42","msg":"ready"}
//! 2026-11-23T08:45:01.123456Z  info  server/serve.rs:42  ready  {"address":"127.0.0.1:2379"}
//! ```
//!
//! The first example is [`Format::Json`], the second [`Format::Console`], whose columns are
//! separated by tabs. Times are UTC. Levels above error (`panic`, `fatal`) are written with
//! [`note`]. A terminal gets shorter lines unless a format is configured ([`Format::Auto`]). Source
//! of the two formats: upstream `client/pkg/logutil/zap.go`.

mod output;
mod queue;
mod terminal;
#[cfg(test)]
mod tests;

use go::json::Encoder;
use go::rfc3339;
use output::Sink;
use queue::Queue;
use serde::Deserialize;
use serde_json::Value;
use std::fmt::{self, Write as _};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Metadata, Subscriber, span};

/// Replaces secret values in the log.
pub const NOT_SHOWN: &str = "(not shown)";

/// Time for which a blocked output can delay the end of the process.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Configuration of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Lowest level that is written.
    pub level: Level,
    /// Format of lines.
    pub format: Format,
    /// Outputs. Each line goes to all of them.
    pub outputs: Vec<Output>,
    /// Rotation of the log file. With it, exactly one output is a file.
    pub rotation: Option<Rotation>,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            level: Level::Info,
            format: Format::Auto,
            outputs: vec![Output::Stderr],
            rotation: None,
        }
    }
}

/// Severity, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// For developers.
    Debug,
    /// Normal operation.
    Info,
    /// An operator should look at this.
    Warn,
    /// An operation failed.
    Error,
    /// An invariant is broken.
    Panic,
    /// The process ends because of this.
    Fatal,
}

/// Format of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Short text if the output is a terminal, otherwise JSON.
    Auto,
    /// A JSON object per line.
    Json,
    /// Columns separated by tabs, with the fields as JSON at the end.
    Console,
}

/// Destination of lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, appended to.
    File(PathBuf),
}

/// Rules for the rotation of a log file. The names are those of `--log-rotation-config-json`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct Rotation {
    /// Size in MiB at which a new file is started. 0 means 100.
    pub maxsize: u64,
    /// Days until an old file is deleted. 0 means never.
    pub maxage: u64,
    /// Number of old files to keep. 0 means all.
    pub maxbackups: usize,
    /// Whether names of old files use local time. Accepted without effect: they use UTC.
    pub localtime: bool,
    /// Whether old files are compressed with gzip.
    pub compress: bool,
}

impl Default for Rotation {
    fn default() -> Self {
        Rotation {
            maxsize: 100,
            maxage: 0,
            maxbackups: 0,
            localtime: false,
            compress: false,
        }
    }
}

/// A log message as a value, for use before the logger exists or at a level above error.
#[derive(Clone, Debug, PartialEq)]
pub struct LogRecord {
    /// Level of the line.
    pub level: Level,
    /// Message of the line.
    pub message: String,
    /// Fields of the line.
    pub fields: Vec<(&'static str, Value)>,
    /// See [`LogRecord::routine`].
    is_routine: bool,
}

impl LogRecord {
    /// Makes a line without fields.
    pub fn new(level: Level, message: impl Into<String>) -> LogRecord {
        LogRecord {
            level,
            message: message.into(),
            fields: Vec::new(),
            is_routine: false,
        }
    }

    /// Marks a line that etcd writes at each normal start. Programs that read the log may wait for
    /// it. It is not shown on a terminal.
    pub fn routine(self) -> LogRecord {
        LogRecord {
            is_routine: true,
            ..self
        }
    }

    /// Adds a field.
    pub fn with(mut self, name: &'static str, value: impl Into<Value>) -> LogRecord {
        self.fields.push((name, value.into()));
        self
    }

    fn is_shown(&self, shape: &Shape) -> bool {
        !self.is_routine || !matches!(shape, Shape::Terminal(_))
    }

    /// The fields as the content of a JSON object.
    fn fields_text(&self) -> String {
        let mut fields = String::new();
        for (name, value) in &self.fields {
            push_field(&mut fields, name, |out| push_value(out, value));
        }
        fields
    }
}

impl Level {
    /// All levels, lowest first.
    pub const ALL: [Level; 6] = [
        Level::Debug,
        Level::Info,
        Level::Warn,
        Level::Error,
        Level::Panic,
        Level::Fatal,
    ];

    /// Parses a level of `--log-level`, with the spellings that zap accepts.
    pub fn from_name(name: &str) -> Option<Level> {
        match name.to_ascii_lowercase().as_str() {
            "debug" => Some(Level::Debug),
            "info" | "" => Some(Level::Info),
            "warn" | "warning" => Some(Level::Warn),
            "error" => Some(Level::Error),
            "dpanic" | "panic" => Some(Level::Panic),
            "fatal" => Some(Level::Fatal),
            _ => None,
        }
    }

    /// Name of the level in log lines.
    pub fn name(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Panic => "panic",
            Level::Fatal => "fatal",
        }
    }
}

impl Output {
    /// Parses an output of `--log-outputs`. Lines for the journal go to standard error, which
    /// systemd collects.
    pub fn from_name(name: &str) -> Output {
        match name {
            "default" | "stderr" | "systemd/journal" => Output::Stderr,
            "stdout" => Output::Stdout,
            path => Output::File(path.into()),
        }
    }
}

/// Writes log lines. Clones write to the same outputs.
#[derive(Clone)]
pub struct Logger {
    shared: Arc<Shared>,
}

struct Shared {
    /// The number of a [`Level`].
    level: AtomicU8,
    outputs: Vec<(Queue, Shape)>,
}

/// Format of the lines of one output.
#[derive(Clone, Copy)]
enum Shape {
    Json,
    Console,
    Terminal(terminal::Style),
}

impl Shape {
    fn new(format: Format, sink: &Sink) -> Shape {
        match format {
            Format::Auto if sink.is_terminal() => {
                Shape::Terminal(terminal::Style::of_environment())
            }
            Format::Auto | Format::Json => Shape::Json,
            Format::Console => Shape::Console,
        }
    }
}

static INSTALLED: OnceLock<Logger> = OnceLock::new();

impl Logger {
    /// Opens the outputs. An error names the file.
    pub fn open(config: &LogConfig) -> io::Result<Logger> {
        let mut outputs = config.outputs.clone();
        outputs.dedup();
        let outputs = outputs
            .into_iter()
            .map(|output| {
                let mut sink = Sink::open(output, config.rotation.as_ref())?;
                let shape = Shape::new(config.format, &sink);
                let write = move |line: &str| sink.write(line.as_bytes(), SystemTime::now());
                Ok((
                    Queue::start(write, move |count| gap_line(shape, count))?,
                    shape,
                ))
            })
            .collect::<io::Result<_>>()?;
        Ok(Logger {
            shared: Arc::new(Shared {
                level: AtomicU8::new(config.level as u8),
                outputs,
            }),
        })
    }

    /// Makes this the log of the process. Returns `false` if there is one already, which stays.
    pub fn install(&self) -> bool {
        INSTALLED.set(self.clone()).is_ok()
            && tracing::subscriber::set_global_default(self.clone()).is_ok()
    }

    /// Lowest level that is written.
    pub fn level(&self) -> Level {
        let number = self.shared.level.load(Ordering::Relaxed);
        let is_it = |level: &Level| *level as u8 == number;
        Level::ALL.into_iter().find(is_it).unwrap_or(Level::Info)
    }

    /// Writes lines from this level on.
    pub fn set_level(&self, level: Level) {
        self.shared.level.store(level as u8, Ordering::Relaxed);
        // Each place that logs remembers whether its lines are wanted.
        tracing::callsite::rebuild_interest_cache();
    }

    /// Writes a note if its level is enabled.
    #[track_caller]
    pub fn note(&self, note: &LogRecord) {
        let place = std::panic::Location::caller();
        self.note_at(note, &caller(place.file(), place.line()));
    }

    fn note_at(&self, note: &LogRecord, caller: &str) {
        if note.level < self.level() {
            return;
        }
        let fields = note.fields_text();
        let is_shown = |shape: &Shape| note.is_shown(shape);
        self.write(note.level, caller, &note.message, &fields, is_shown);
    }

    fn write(
        &self,
        level: Level,
        caller: &str,
        message: &str,
        fields: &str,
        is_shown: impl Fn(&Shape) -> bool,
    ) {
        let now = SystemTime::now();
        for (queue, shape) in self
            .shared
            .outputs
            .iter()
            .filter(|(_, shape)| is_shown(shape))
        {
            queue.push(line(*shape, level, now, caller, message, fields));
        }
    }

    /// Waits until the lines so far are written, unless an output is blocked.
    pub fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        for (queue, _) in &self.shared.outputs {
            queue.flush(deadline);
        }
    }
}

/// Writes a note to the log of the process. If that is not a [`Logger`], its subscriber gets an event
/// with the note's fields as one JSON object.
#[track_caller]
pub fn note(note: &LogRecord) {
    if let Some(logger) = INSTALLED.get() {
        return logger.note(note);
    }
    let fields = (!note.fields.is_empty()).then(|| format!("{{{}}}", note.fields_text()));
    let (fields, message) = (fields.map(tracing::field::display), &note.message);
    match note.level {
        Level::Debug => tracing::debug!(fields, "{message}"),
        Level::Info => tracing::info!(fields, "{message}"),
        Level::Warn => tracing::warn!(fields, "{message}"),
        Level::Error | Level::Panic | Level::Fatal => tracing::error!(fields, "{message}"),
    }
}

/// [`Logger::flush`] for the log of the process.
pub fn flush() {
    if let Some(logger) = INSTALLED.get() {
        logger.flush();
    }
}

/// Lines that the log of the process has dropped because an output was blocked.
pub fn dropped_lines() -> u64 {
    let outputs = INSTALLED
        .get()
        .into_iter()
        .flat_map(|logger| &logger.shared.outputs);
    outputs.map(|(queue, _)| queue.dropped()).sum()
}

fn gap_line(shape: Shape, count: u64) -> String {
    let message = "dropped log lines because this output was blocked";
    line(
        shape,
        Level::Warn,
        SystemTime::now(),
        &caller(file!(), line!()),
        message,
        &format!("\"lines\":{count}"),
    )
}

/// Lowest level in the log of the process. [`Level::Info`] if there is none yet.
pub fn level() -> Level {
    INSTALLED.get().map_or(Level::Info, Logger::level)
}

/// Changes the level of the log of the process, if there is one.
pub fn set_level(level: Level) {
    if let Some(logger) = INSTALLED.get() {
        logger.set_level(level);
    }
}

/// Shows a title with labelled lines below it on terminals. Other outputs don't get it.
pub fn greet(title: &str, rows: &[(&str, String)]) {
    let Some(logger) = INSTALLED.get() else {
        return;
    };
    for (queue, shape) in &logger.shared.outputs {
        if let Shape::Terminal(style) = shape {
            queue.push(terminal::block(*style, title, rows));
        }
    }
}

/// Writes notes to standard error in the default format, for a process that ends before its log is
/// open.
#[track_caller]
pub fn print_notes(notes: &[LogRecord]) {
    let (place, now) = (std::panic::Location::caller(), SystemTime::now());
    let (shape, caller) = (
        Shape::new(Format::Auto, &Sink::Stderr),
        caller(place.file(), place.line()),
    );
    for note in notes
        .iter()
        .filter(|note| note.level >= Level::Info && note.is_shown(&shape))
    {
        let line = line(
            shape,
            note.level,
            now,
            &caller,
            &note.message,
            &note.fields_text(),
        );
        Sink::Stderr.write(line.as_bytes(), now);
    }
}

impl Subscriber for Logger {
    /// Logs events of our own crates from the configured level on, and those of libraries only from
    /// warnings on: their lower levels are about bytes and frames. Spans are not used.
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let level = level_of(metadata);
        !metadata.is_span()
            && level >= self.level()
            && (level >= Level::Warn || is_ours(metadata.file()))
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.level() {
            Level::Debug => LevelFilter::DEBUG,
            Level::Info => LevelFilter::INFO,
            Level::Warn => LevelFilter::WARN,
            Level::Error => LevelFilter::ERROR,
            Level::Panic | Level::Fatal => LevelFilter::OFF,
        })
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Collected::default();
        event.record(&mut line);
        let metadata = event.metadata();
        let caller = caller(
            metadata.file().unwrap_or("unknown"),
            metadata.line().unwrap_or(0),
        );
        let level = level_of(metadata);
        self.write(level, &caller, &line.message, &line.fields, |_| true);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        // Spans are disabled, so the id is never used.
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Whether an event comes from this workspace. Cargo compiles our crates with relative paths, and
/// libraries with absolute ones.
fn is_ours(file: Option<&str>) -> bool {
    file.is_some_and(|file| file.starts_with("crates/"))
}

fn level_of(metadata: &Metadata<'_>) -> Level {
    match *metadata.level() {
        tracing::Level::ERROR => Level::Error,
        tracing::Level::WARN => Level::Warn,
        tracing::Level::INFO => Level::Info,
        _ => Level::Debug,
    }
}

/// The last folder and the file name, like zap's short caller. `src` is replaced by the crate's
/// folder.
fn caller(file: &str, line: u32) -> String {
    let mut parts = file.rsplit(['/', '\\']);
    let name = parts.next().unwrap_or(file);
    let folder = match parts.next() {
        Some("src") => parts.next(),
        other => other,
    };
    match folder {
        Some(folder) => format!("{folder}/{name}:{line}"),
        None => format!("{name}:{line}"),
    }
}

/// The message of an event, and its fields as the content of a JSON object.
#[derive(Default)]
struct Collected {
    message: String,
    fields: String,
}

impl Collected {
    fn add(&mut self, field: &Field, write: impl FnOnce(&mut String)) {
        push_field(
            &mut self.fields,
            field.name().trim_start_matches("r#"),
            write,
        );
    }
}

impl Visit for Collected {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        if field.name() == "message" {
            self.message = text;
        } else {
            self.add(field, |out| push_text(out, &text));
        }
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message = value.to_owned();
        } else {
            self.add(field, |out| push_text(out, value));
        }
    }
    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        let mut text = value.to_string();
        let mut source = value.source();
        while let Some(cause) = source {
            let _ = write!(text, ": {cause}");
            source = cause.source();
        }
        self.add(field, |out| push_text(out, &text));
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, |out| {
            out.push_str(if value { "true" } else { "false" })
        });
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, |out| show(out, value));
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, |out| show(out, value));
    }
    fn record_i128(&mut self, field: &Field, value: i128) {
        self.add(field, |out| show(out, value));
    }
    fn record_u128(&mut self, field: &Field, value: u128) {
        self.add(field, |out| show(out, value));
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, |out| {
            if value.is_finite() {
                show(out, value)
            } else {
                push_text(out, &value.to_string())
            }
        });
    }
}

fn line(
    shape: Shape,
    level: Level,
    now: SystemTime,
    caller: &str,
    message: &str,
    fields: &str,
) -> String {
    if let Shape::Terminal(style) = shape {
        return terminal::line(style, level, now, message, fields);
    }
    let level = level.name();
    let mut out = String::with_capacity(128 + message.len() + fields.len());
    match shape {
        Shape::Terminal(_) => unreachable!("written above"),
        Shape::Json => {
            let _ = write!(
                out,
                "{{\"level\":\"{level}\",\"ts\":\"{}\",\"caller\":",
                stamp(now)
            );
            push_text(&mut out, caller);
            out.push_str(",\"msg\":");
            push_text(&mut out, message);
            if !fields.is_empty() {
                out.push(',');
                out.push_str(fields);
            }
            out.push_str("}\n");
        }
        Shape::Console => {
            let _ = write!(out, "{}\t{level}\t{caller}\t", stamp(now));
            // Escape control characters, so that each event is a single line.
            message.chars().for_each(|c| {
                if c.is_control() {
                    out.extend(c.escape_default())
                } else {
                    out.push(c)
                }
            });
            if !fields.is_empty() {
                let _ = write!(out, "\t{{{fields}}}");
            }
            out.push('\n');
        }
    }
    out
}

fn push_field(out: &mut String, name: &str, write: impl FnOnce(&mut String)) {
    if !out.is_empty() {
        out.push(',');
    }
    push_text(out, name);
    out.push(':');
    write(out);
}

fn push_value(out: &mut String, value: &Value) {
    match value {
        Value::String(text) => push_text(out, text),
        Value::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                push_value(out, item);
            }
            out.push(']');
        }
        other => show(out, other),
    }
}

fn show(out: &mut String, value: impl fmt::Display) {
    write!(out, "{value}").expect("writing to a string succeeds");
}

fn push_text(out: &mut String, text: &str) {
    Encoder::Zap.write_string(out, text.as_bytes());
}

/// Formats a time as `2026-11-23T08:45:01.123456Z`.
pub fn timestamp(now: SystemTime) -> String {
    stamp(now).to_string()
}

fn stamp(now: SystemTime) -> impl fmt::Display {
    rfc3339::micros(now.duration_since(UNIX_EPOCH).unwrap_or_default())
}
