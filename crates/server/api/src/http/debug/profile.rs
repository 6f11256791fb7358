//! Profiles of the processor time and of the memory, in the format that `go tool pprof` reads.
//!
//! Source of the format: `proto/profile.proto` of github.com/google/pprof.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use pprof::{ProfilerGuard, ProfilerGuardBuilder, UnresolvedReport};
use prost::Message;

use crate::heap;

/// Samples of each thread per second of its processor time. The rate of Go.
const RATE: i32 = 100;
/// Functions between those that allocate and the taking of the sample.
const ALLOCATORS: &str = "(__rustc::)?__rust_(alloc|alloc_zeroed|realloc)";
const PERIOD_NS: i64 = 1_000_000_000 / RATE as i64;

/// The size of `pprof`'s sample table, with a margin for symbols.
const TABLE_BYTES: u64 = 84 << 20;

static HAS_TABLE: AtomicBool = AtomicBool::new(false);

/// Additional memory for the next CPU profile. `pprof` keeps a table from its first use on, and
/// allocates the replacement at the end of each profile before it frees the old one.
pub(crate) fn needed_bytes() -> u64 {
    if HAS_TABLE.load(Ordering::Relaxed) {
        TABLE_BYTES
    } else {
        2 * TABLE_BYTES
    }
}

/// Begins to take samples. They end when the guard is dropped.
///
/// # Errors
/// A profile is being taken already.
pub(crate) fn begin() -> Result<ProfilerGuard<'static>, pprof::Error> {
    // The vDSO's unwind tables are wrong on some systems, and following them could crash.
    let builder = ProfilerGuardBuilder::default().blocklist(&["vdso"]);
    let guard = builder.frequency(RATE).build()?;
    HAS_TABLE.store(true, Ordering::Relaxed);
    Ok(guard)
}

/// Ends a profile and encodes it. Takes up to seconds if the program has debug information.
///
/// # Errors
/// The samples can't be read.
pub(crate) fn finish(
    guard: ProfilerGuard<'static>,
    took: Duration,
) -> Result<Vec<u8>, pprof::Error> {
    let report = guard.report().build_unresolved()?;
    drop(guard);
    let maps = machine::process::memory_maps();
    let mut profile = Writer::new(mappings(&maps));
    profile.add_cpu(&report);

    let cpu = ["cpu", "nanoseconds"];
    let kinds = [["samples", "count"], cpu];
    Ok(profile.encode(&kinds, (cpu, PERIOD_NS), "cpu", took))
}

/// A profile of the memory. `shown` is the value that the reader shows unless asked for another.
/// Takes as long as [`finish`].
pub(crate) fn memory(shown: &str) -> Vec<u8> {
    let maps = machine::process::memory_maps();
    let mut profile = Writer::new(mappings(&maps));
    profile.add_heap(&heap::samples());
    profile.profile.drop_frames = profile.text(ALLOCATORS);
    let kinds = [
        ["alloc_objects", "count"],
        ["alloc_space", "bytes"],
        ["inuse_objects", "count"],
        ["inuse_space", "bytes"],
    ];
    let period = (["space", "bytes"], heap::RATE as i64);
    profile.encode(&kinds, period, shown, Duration::ZERO)
}

#[derive(Clone, PartialEq, Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mapping: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    /// All other messages refer to texts by their place here. The first one is empty.
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    /// Pattern of function names. The reader leaves out these functions, and those that they call.
    #[prost(int64, tag = "7")]
    drop_frames: i64,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
    #[prost(int64, tag = "14")]
    default_sample_type: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    r#type: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Sample {
    /// From the innermost function outwards.
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    label: Vec<Label>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Label {
    #[prost(int64, tag = "1")]
    key: i64,
    #[prost(int64, tag = "2")]
    str: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    memory_start: u64,
    #[prost(uint64, tag = "3")]
    memory_limit: u64,
    #[prost(uint64, tag = "4")]
    file_offset: u64,
    #[prost(int64, tag = "5")]
    filename: i64,
    /// Whether the profile has the names. Otherwise the reader looks for them in the file.
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping_id: u64,
    #[prost(uint64, tag = "3")]
    address: u64,
    /// Several if functions were inlined. The innermost comes first.
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}

/// A file whose code is in memory.
#[derive(Debug, PartialEq)]
struct Mapped {
    start: u64,
    end: u64,
    offset: u64,
    path: String,
}

/// Parses the executable file mappings in `/proc/self/maps`. The program's own comes first.
fn mappings(maps: &str) -> Vec<Mapped> {
    let line = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let is_code = fields.next()?.contains('x');
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let (start, end, offset) = (hex(start)?, hex(end)?, hex(fields.next()?)?);
        let path = fields.nth(2)?.to_owned();
        let is_file = path.starts_with('/');
        (is_code && is_file).then_some(Mapped {
            start,
            end,
            offset,
            path,
        })
    };
    maps.lines().filter_map(line).collect()
}

/// Builds a profile. Each text, function and location is written once.
struct Writer {
    profile: Profile,
    mapped: Vec<Mapped>,
    texts: HashMap<String, i64>,
    functions: HashMap<(i64, i64), u64>,
    locations: HashMap<u64, u64>,
}

impl Writer {
    fn new(mapped: Vec<Mapped>) -> Self {
        let mut writer = Writer {
            profile: Profile::default(),
            mapped: Vec::new(),
            texts: HashMap::new(),
            functions: HashMap::new(),
            locations: HashMap::new(),
        };
        writer.text("");
        for (id, mapped) in (1..).zip(&mapped) {
            let filename = writer.text(&mapped.path);
            writer.profile.mapping.push(Mapping {
                id,
                memory_start: mapped.start,
                memory_limit: mapped.end,
                file_offset: mapped.offset,
                filename,
                has_functions: false,
            });
        }
        writer.mapped = mapped;
        writer
    }

    fn add_cpu(&mut self, report: &UnresolvedReport) {
        let thread = self.text("thread");
        for (stack, count) in &report.data {
            // The first frames are those of the profiler, up to the system library's entry into
            // its signal handler.
            let is_ours = |ip: usize| self.mapping_of(ip as u64) == 1;
            let ips = stack.frames.iter().map(|frame| frame.ip() as usize);
            let ips: Vec<usize> = ips.collect();
            let handler = ips.iter().position(|ip| !is_ours(*ip));
            let location_id = self.locations(&ips[handler.map_or(0, |at| at + 1)..], true);

            let name = &stack.thread_name[..stack.thread_name_length];
            let name = String::from_utf8_lossy(name);
            let count = i64::try_from(*count).unwrap_or(i64::MAX);
            let label = Label {
                key: thread,
                str: self.text(name.trim_end_matches('\0')),
            };
            self.profile.sample.push(Sample {
                location_id,
                value: vec![count, count.saturating_mul(PERIOD_NS)],
                label: vec![label],
            });
        }
    }

    fn add_heap(&mut self, stacks: &[heap::Stack]) {
        for (stack, allocated) in stacks {
            let (count, bytes) = scaled(allocated.count, allocated.bytes);
            let (live_count, live_bytes) = scaled(allocated.live_count, allocated.live_bytes);
            let location_id = self.locations(stack, false);
            self.profile.sample.push(Sample {
                location_id,
                value: vec![count, bytes, live_count, live_bytes],
                label: Vec::new(),
            });
        }
    }

    /// Locations of a call stack. `is_interrupted`: the innermost function was interrupted, so its
    /// address is that of the current instruction. All others are return addresses, which may belong
    /// to the next line.
    fn locations(&mut self, stack: &[usize], is_interrupted: bool) -> Vec<u64> {
        let stack = stack.iter().enumerate();
        let location = |(depth, ip): (usize, &usize)| {
            let is_return = depth > 0 || !is_interrupted;
            self.location((*ip as u64).saturating_sub(is_return.into()), *ip)
        };
        stack.map(location).collect()
    }

    fn location(&mut self, address: u64, ip: usize) -> u64 {
        if let Some(id) = self.locations.get(&address) {
            return *id;
        }

        let mut line = Vec::new();
        backtrace::resolve(ip as *mut _, |symbol| {
            let Some(name) = symbol.name() else {
                return;
            };
            // Without the hash at the end of each name.
            let name = format!("{name:#}");
            let file = symbol.filename().map(|file| file.to_string_lossy());
            line.push(Line {
                function_id: self.function(&name, &file.unwrap_or_default()),
                line: symbol.lineno().map_or(0, i64::from),
            });
        });

        let mapping_id = self.mapping_of(address);
        if let Some(at) = mapping_id.checked_sub(1)
            && !line.is_empty()
        {
            self.profile.mapping[at as usize].has_functions = true;
        }

        let id = self.locations.len() as u64 + 1;
        self.locations.insert(address, id);
        self.profile.location.push(Location {
            id,
            mapping_id,
            address,
            line,
        });
        id
    }

    /// Number of the mapping with this address, or 0.
    fn mapping_of(&self, address: u64) -> u64 {
        let has = |mapped: &Mapped| (mapped.start..mapped.end).contains(&address);
        let at = self.mapped.iter().position(has);
        at.map_or(0, |at| at as u64 + 1)
    }

    fn function(&mut self, name: &str, file: &str) -> u64 {
        let (name, filename) = (self.text(name), self.text(file));
        let next = self.functions.len() as u64 + 1;
        let id = *self.functions.entry((name, filename)).or_insert(next);
        if id == next {
            self.profile.function.push(Function { id, name, filename });
        }
        id
    }

    fn text(&mut self, text: &str) -> i64 {
        if let Some(at) = self.texts.get(text) {
            return *at;
        }
        let at = self.profile.string_table.len() as i64;
        self.profile.string_table.push(text.to_owned());
        self.texts.insert(text.to_owned(), at);
        at
    }

    /// Completes the profile. `kinds` are the names and units of each sample's values, `period` those
    /// of the distance between samples.
    fn encode(
        mut self,
        kinds: &[[&str; 2]],
        period: ([&str; 2], i64),
        shown: &str,
        took: Duration,
    ) -> Vec<u8> {
        let mut kind = |[name, unit]: [&str; 2]| ValueType {
            r#type: self.text(name),
            unit: self.text(unit),
        };
        let sample_type = kinds.iter().map(|names| kind(*names)).collect();
        let period_type = Some(kind(period.0));
        let default_sample_type = self.text(shown);

        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let begun = now.unwrap_or_default().saturating_sub(took);
        Profile {
            sample_type,
            time_nanos: nanos(begun),
            duration_nanos: nanos(took),
            period_type,
            period: period.1,
            default_sample_type,
            ..self.profile
        }
        .encode_to_vec()
    }
}

/// Estimates all allocations from the samples. The smaller allocations are, the more of them have
/// been missed. Source: Go `runtime/pprof/protomem.go`, `scaleHeapSample`.
fn scaled(count: u64, bytes: u64) -> (i64, i64) {
    if count == 0 {
        return (0, 0);
    }
    let size = bytes as f64 / count as f64;
    let chance = 1.0 - (-size / heap::RATE as f64).exp();
    let scale = |number: u64| (number as f64 / chance) as i64;
    (scale(count), scale(bytes))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn only_code_of_files_is_mapped() {
        let maps = "\
55d0-55e0 r--p 00000000 08:01 42   /usr/bin/quorate
55e0-5600 r-xp 00001000 08:01 42   /usr/bin/quorate
7f00-7f10 r-xp 00028000 08:01 43   /lib/libc.so.6
7ff0-7ff2 r-xp 00000000 00:00 0    [vdso]
8000-8001 r-xp 00000000 00:00 0 ";
        let expected = |start, end, offset, path: &str| Mapped {
            start,
            end,
            offset,
            path: path.into(),
        };
        assert_eq!(
            mappings(maps),
            [
                expected(0x55e0, 0x5600, 0x1000, "/usr/bin/quorate"),
                expected(0x7f00, 0x7f10, 0x28000, "/lib/libc.so.6"),
            ]
        );
    }

    /// Does a fixed amount of work, so that it gets as many samples on a loaded machine.
    #[inline(never)]
    fn busy_for_the_profile() {
        let mut sum = 0_u64;
        for number in 0..100_000_000_u64 {
            sum = std::hint::black_box(sum.wrapping_mul(31) ^ number);
        }
    }

    #[test]
    fn samples_of_small_allocations_stand_for_many() {
        assert_eq!(scaled(0, 0), (0, 0));
        let (count, bytes) = scaled(1, 512);
        assert!((1_000..1_100).contains(&count), "{count}");
        assert_eq!(bytes / 512, count);
        assert_eq!(scaled(3, 300 << 20), (3, 300 << 20));
    }

    #[test]
    fn a_profile_of_the_memory_has_gos_values() {
        let encoded = memory("inuse_space");
        let profile = Profile::decode(&encoded[..]).expect("a message");
        let text = |at: i64| profile.string_table[at as usize].as_str();
        let kinds = profile.sample_type.iter().map(|kind| text(kind.r#type));
        let expected = [
            "alloc_objects",
            "alloc_space",
            "inuse_objects",
            "inuse_space",
        ];
        assert_eq!(kinds.collect::<Vec<_>>(), expected);
        assert_eq!(text(profile.default_sample_type), "inuse_space");
        assert_eq!(profile.period, heap::RATE as i64);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs procfs")]
    fn a_profile_names_the_function_that_was_busy() {
        let guard = begin().expect("no other profile");
        assert!(begin().is_err(), "one at a time");
        let begun = Instant::now();
        busy_for_the_profile();
        let encoded = finish(guard, begun.elapsed()).expect("a profile");
        let profile = Profile::decode(&encoded[..]).expect("a message");
        assert_eq!(profile.string_table[0], "");
        let text = |at: i64| profile.string_table[at as usize].as_str();
        let is_busy = |sample: &&Sample| {
            let locations = sample.location_id.iter();
            let lines = locations.flat_map(|id| &profile.location[*id as usize - 1].line);
            let mut functions = lines.map(|line| profile.function[line.function_id as usize - 1]);
            functions.any(|function| text(function.name).contains("busy_for_the_profile"))
        };
        let busy = profile.sample.iter().filter(is_busy);
        let cpu: i64 = busy.map(|sample| sample.value[1]).sum();
        assert!(cpu > 20_000_000, "{cpu} ns");
        let own = profile
            .string_table
            .iter()
            .find(|text| text.contains("perf_signal"));
        assert_eq!(own, None, "the profiler is not in its profile");
        let unit = profile.period_type.expect("a unit");
        assert_eq!([text(unit.r#type), text(unit.unit)], ["cpu", "nanoseconds"]);
    }
}
