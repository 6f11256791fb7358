//! The options of an embedded member, by etcd's names.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;

use ::config::Env;

use crate::{Error, ErrorKind};

/// The options of a member. Names, values and defaults are those of the program's flags.
///
/// [`Server::start`](crate::Server::start) reads and checks them, and reports all mistakes.
///
/// ```
/// let config = quorate::Config::from_flags(["--name=a", "--data-dir", "/var/lib/a"])
///     .set("quota-backend-bytes", (8_u64 << 30).to_string())
///     .set("auto-compaction-retention", "1h");
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct Config {
    flags: Vec<String>,
    /// Flags that replace what any other source has set.
    overrides: Vec<String>,
    reads_environment: bool,
    /// The first text that is not UTF-8.
    invalid: Option<String>,
}

impl Config {
    /// etcd's defaults: the ports 2379 and 2380 of `localhost`, and the directory `default.etcd`.
    pub fn new() -> Config {
        Config::default()
    }

    /// A cluster of one member, on free ports of `127.0.0.1`. The ports change with each start.
    pub fn local(data_dir: impl AsRef<Path>) -> Config {
        let any = "http://127.0.0.1:0";
        Config::new()
            .set("data-dir", data_dir.as_ref())
            .set("listen-client-urls", any)
            .set("advertise-client-urls", any)
            .set("listen-peer-urls", any)
            .set("initial-advertise-peer-urls", any)
    }

    /// The options of a command line, without the program's name.
    pub fn from_flags(flags: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Config {
        let mut config = Config::new();
        for flag in flags {
            let flag = config.text(flag.as_ref());
            config.flags.push(flag);
        }
        config
    }

    /// The options in a YAML file, as with `--config-file`. Each start reads the file.
    pub fn from_file(path: impl AsRef<Path>) -> Config {
        Config::from_flags([OsStr::new("--config-file"), path.as_ref().as_os_str()])
    }

    /// Sets the option whose flag is `--name`. This replaces a value from flags, a file, a variable or
    /// an earlier call. Values of `feature-gates` are combined.
    pub fn set(mut self, name: &str, value: impl AsRef<OsStr>) -> Config {
        let value = self.text(value.as_ref());
        self.overrides.push(format!("--{name}={value}"));
        self
    }

    /// Also reads the `ETCD_*` variables of this process, as the program does. Otherwise they are ignored.
    pub fn with_environment(mut self) -> Config {
        self.reads_environment = true;
        self
    }

    fn text(&mut self, text: &OsStr) -> String {
        let lossy = text.to_string_lossy().into_owned();
        if text.to_str().is_none() {
            self.invalid.get_or_insert_with(|| lossy.clone());
        }
        lossy
    }

    /// Makes the configuration of a member, and logs the notes about it.
    pub(crate) fn read(&self) -> Result<::config::Config, Error> {
        let wrong = |why| Error::new(ErrorKind::Config, why);
        if let Some(text) = &self.invalid {
            return Err(wrong(format!("{text:?} is not UTF-8")));
        }
        let env = match self.reads_environment {
            true => Env::of_this_process(),
            false => Env::without_variables(),
        };
        let read = ::config::read_embedded(&self.flags, &self.overrides, &env);
        let (config, notes) = read.map_err(|mistakes| wrong(mistakes.join("\n")))?;
        notes.iter().for_each(logging::note);
        if lifecycle::is_proxy(&config).map_err(wrong)? {
            let why =
                "--proxy or the data directory asks for the v2 proxy, which only the program runs";
            return Err(wrong(why.to_owned()));
        }
        Ok(config)
    }
}

/// Shows no values, because some are passwords.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").finish_non_exhaustive()
    }
}
