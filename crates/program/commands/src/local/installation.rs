//! Locates a managed member's installation: `etcd.service`, or the directory given by `--dir`.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ca::{Dir, write_file};
use config::{Config, Env};
use lifecycle::registration::Registration;
use machine::user::User;
use serde::{Deserialize, Serialize};

use super::contents::default_conf;
use super::unit::Unit;
use super::user::{as_user, make_directories};

const SERVICE_DIR: &str = "/var/lib/etcd";
pub(crate) const SERVICE_CONF: &str = "/etc/etcd/etcd.conf";
const SERVICE_DEFAULTS: &str = "/etc/etcd/etcdctl.conf";
const STATE: &str = "setup.json";
const DEFAULTS: &str = "etcdctl.conf";
const USE_DIR: &str = "or pass --dir DIR to run the member in the foreground";

/// A managed member's files and service, locked against a concurrent `init` or `join`.
pub(crate) struct Installation {
    pub(crate) dir: Dir,
    pub(crate) conf: PathBuf,
    unit: Option<Unit>,
    /// `None`: the user of this process.
    user: Option<User>,
    _lock: File,
}

/// The progress that a repeated command resumes from. See `docs/internals/formats/pki.md`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) stage: Stage,
    /// Fingerprint of the token's secret. `None` for the first member.
    pub(crate) token: Option<String>,
    /// See [`ca::protocol::JoinRequest::claim`].
    pub(crate) claim: String,
    /// Client URLs of the members that can promote this one.
    pub(crate) endpoints: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Stage {
    Begun,
    /// The member has been a voter.
    Done,
    Left,
}

impl State {
    pub(crate) fn new(stage: Stage, token: Option<String>) -> State {
        State {
            stage,
            token,
            claim: ca::secret(),
            endpoints: Vec::new(),
        }
    }

    fn load(dir: &Dir) -> Result<Option<State>, String> {
        let path = dir.0.join(STATE);
        let parsed = read(&path)?.map(|bytes| serde_json::from_slice(&bytes));
        parsed
            .transpose()
            .map_err(|_| format!("{} is corrupt; delete it", path.display()))
    }

    fn store(&self, dir: &Dir) -> Result<(), String> {
        let json = serde_json::to_vec(self).expect("texts");
        Ok(write_file(&dir.0.join(STATE), json, 0o600)?)
    }
}

impl Installation {
    /// `dir` is the value of `--dir`, if that was given.
    pub(crate) fn open(dir: Option<&String>) -> Result<Installation, String> {
        let unit = dir.is_none().then(service).transpose()?;
        let user = unit.as_ref().and_then(Unit::user);
        if let Some(unit) = &unit {
            make_directories(unit, user.as_ref())?;
        }
        let named = dir.map_or(SERVICE_DIR, String::as_str);
        let failed = |why| format!("cannot use the directory {named:?}: {why}");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(named)
            .map_err(failed)?;
        let dir = fs::canonicalize(named).map_err(failed)?;
        if dir
            .to_str()
            .is_none_or(|text| text.contains(char::is_control))
        {
            return Err(format!(
                "the path {dir:?} cannot be written to etcd.conf; choose another"
            ));
        }
        if dir.join(storage::datadir::TRIAL_MARKER).exists() {
            return Err(format!(
                "{named} belongs to `quorate trial`; choose another directory"
            ));
        }
        let lock = File::open(&dir).map_err(failed)?;
        if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
            return Err(format!(
                "another `quorate init` or `quorate join` is running in {named}"
            ));
        }
        for (name, _) in Env::of_this_process()
            .env
            .iter()
            .filter(|(name, _)| name.starts_with("ETCD_"))
        {
            eprintln!("warning: ignoring the variable {name}; use --set, or edit etcd.conf");
        }
        Ok(Installation {
            conf: unit
                .as_ref()
                .map_or(dir.join("etcd.conf"), |_| SERVICE_CONF.into()),
            dir: Dir(dir),
            unit,
            user,
            _lock: lock,
        })
    }

    pub(crate) fn is_service(&self) -> bool {
        self.unit.is_some()
    }

    /// The `--dir` argument for a suggested command.
    pub(crate) fn flag(&self) -> String {
        dir_argument(&self.dir.0, self.is_service())
    }

    /// Root follows no link that the service's user could have placed.
    pub(crate) fn as_user<T: Send>(
        &self,
        step: impl FnOnce() -> Result<T, String> + Send,
    ) -> Result<T, String> {
        as_user(self.user.as_ref(), step)
    }

    pub(crate) fn state(&self) -> Result<Option<State>, String> {
        self.as_user(|| State::load(&self.dir))
    }

    pub(crate) fn store(&self, state: &State) -> Result<(), String> {
        self.as_user(|| state.store(&self.dir))
    }

    /// The member that an earlier run has configured. `None`: a new one may be created.
    /// `may_replace`: the command brings data for a member whose keys are lost.
    pub(crate) fn existing(&self, may_replace: bool) -> Result<Option<(Config, State)>, String> {
        let (conf, state) = (self.conf.display(), self.state()?);
        let has_keys = self.dir.file(Dir::AUTHORITY).exists();
        let is_unset = |bytes: &Vec<u8>| {
            let defaults = [true, false].map(|is_new| variables(default_conf(is_new).as_bytes()));
            self.is_service() && defaults.contains(&variables(bytes))
        };
        if read(&self.conf)?.is_none_or(|bytes| is_unset(&bytes)) {
            return match state.map(|state| state.stage) {
                None | Some(Stage::Done) if has_keys => Err(format!(
                    "{} has the keys of a member, but {conf} does not describe it. Restore that \
                     file, or empty the directory",
                    self.dir.0.display()
                )),
                _ => Ok(None),
            };
        }
        let config = read_config(&self.conf, &Env::without_variables())?;
        if config.managed_dir.as_ref() != Some(&self.dir.0) {
            return Err(format!(
                "{conf} already has an edited configuration, which this command will not overwrite. \
                 If the directory was moved, correct the paths in that file. For a new member, move \
                 the file away, and pass your options with --set"
            ));
        }
        let state = state.unwrap_or(State::new(Stage::Done, None));
        match (has_keys, state.stage) {
            (_, Stage::Left) => Ok(None),
            (true, _) => Ok(Some((config, state))),
            (false, _) if may_replace => Ok(None),
            (false, _) => Err(format!(
                "{conf} describes a member whose keys in {} are missing. Check that its disk is \
                 mounted. If the disk is lost, run `quorate join` with a new token. To create a new, \
                 empty cluster instead, delete {conf} and run `quorate init`",
                self.dir.0.display()
            )),
        }
    }

    /// Whether `etcd.conf` has this name and value.
    pub(super) fn has_variable(&self, wanted: &(String, String)) -> bool {
        let all = read(&self.conf).ok().and_then(|bytes| variables(&bytes?));
        all.is_some_and(|all| all.contains(wanted))
    }

    pub(crate) fn has_data(&self, config: &Config) -> Result<bool, String> {
        Ok(self
            .as_user(|| Ok(lifecycle::data_dir::inspect(config)?))?
            .has_data)
    }

    /// Refuses to create a member beside or over another one. With `uses_data`, the data directory
    /// of `config` may have one.
    pub(crate) fn check_empty(&self, config: &Config, uses_data: bool) -> Result<(), String> {
        if self.unit.as_ref().is_some_and(Unit::is_active) {
            return Err("etcd.service is running; stop it first: systemctl stop etcd".into());
        }
        let below = fs::read_dir(&self.dir.0)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let mut others = below
            .chain([self.dir.0.clone()])
            .filter(|dir| *dir != config.data_dir);
        let own = (self.has_data(config)? && !uses_data).then(|| config.data_dir.clone());
        match own.or_else(|| others.find(|dir| dir.join("member").exists())) {
            None => Ok(()),
            Some(dir) => Err(format!(
                "{} already contains the data of a member. Move it away first, or see \
                 `quorate init --use-existing-data`",
                dir.display()
            )),
        }
    }

    /// Moves a packaged or former `etcd.conf` aside, so that only the new one is a commit point.
    pub(crate) fn begin(&self, state: &State) -> Result<(), String> {
        if self.conf.exists() {
            let mut names =
                (1..).map(|number| self.conf.with_extension(format!("conf.old{number}")));
            let aside = names
                .find(|path| !path.exists())
                .expect("the numbers do not end");
            fs::rename(&self.conf, &aside)
                .map_err(|why| cli::path_error("rename", &self.conf, &why))?;
            eprintln!("Kept the previous configuration as {}.", aside.display());
        }
        self.as_user(|| Ok(Registration::remove(&self.dir.0)?))?;
        self.store(state)
    }

    pub(super) fn write_conf(&self, text: &str) -> Result<(), String> {
        // `--set` may add a password.
        Ok(write_file(&self.conf, text, 0o600)?)
    }

    pub(super) fn write_defaults(&self, text: &str) -> Result<(), String> {
        self.as_user(|| Ok(write_file(&self.dir.0.join(DEFAULTS), text, 0o600)?))?;
        let shared = Path::new(SERVICE_DEFAULTS);
        if self.is_service() && !shared.exists() {
            write_file(shared, text, 0o600)?;
        }
        Ok(())
    }

    /// Edits `etcd.conf` and the defaults that were generated for `etcdctl`.
    pub(crate) fn edit(&self, change: &(dyn Fn(&str) -> String + Sync)) -> Result<(), String> {
        let edit = |path: &Path| match read(path)? {
            Some(bytes) => Ok(write_file(
                path,
                change(&machine::text_file::decode(&bytes)),
                0o600,
            )?),
            None => Ok::<_, String>(()),
        };
        if self.defaults_to_name().is_none() {
            edit(SERVICE_DEFAULTS.as_ref())?;
        }
        self.as_user(|| edit(&self.dir.0.join(DEFAULTS)))?;
        edit(&self.conf)
    }

    /// The defaults for `etcdctl`, unless it finds them by itself.
    pub(super) fn defaults_to_name(&self) -> Option<PathBuf> {
        let own = self.dir.0.join(DEFAULTS);
        (!self.is_service() || read(&own) != read(SERVICE_DEFAULTS.as_ref())).then_some(own)
    }
}

fn service() -> Result<Unit, String> {
    let unit = Unit::find()
        .ok_or("systemd is not running; pass --dir DIR to run the member in the foreground")?;
    if !rustix::process::geteuid().is_root() {
        return Err(format!(
            "setting up etcd.service requires root; use sudo, {USE_DIR}"
        ));
    }
    if !unit.reads(SERVICE_CONF) {
        return Err(format!(
            "etcd.service is missing or does not read {SERVICE_CONF}. Run `quorate install` \
             and check `systemctl cat etcd`, {USE_DIR}"
        ));
    }
    Ok(unit)
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, String> {
    match machine::text_file::read(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        read => read
            .map(Some)
            .map_err(|why| cli::path_error("open", path, &why)),
    }
}

fn variables(file: &[u8]) -> Option<Vec<(String, String)>> {
    let all = config::assignments(file, None).ok()?;
    Some(
        all.into_iter()
            .map(|line| (line.name, line.value))
            .collect(),
    )
}

/// Reads a member's options from a file alone.
pub(crate) fn read_config(path: &Path, env: &Env<'_>) -> Result<Config, String> {
    let path = std::path::absolute(path).map_err(|why| why.to_string())?;
    match crate::settings::of_member(&[path.display().to_string()], env, &Default::default()) {
        Ok((config, _)) => refuse_copy(&path, &config).map(|()| config),
        Err(exit) => Err((exit.stdout + &exit.stderr).trim_end().to_owned()),
    }
}

/// Whether `init` or `join` has set up a member in `dir`, or else as the service.
pub(crate) fn has_begun(dir: Option<&Path>) -> bool {
    dir.unwrap_or(SERVICE_DIR.as_ref()).join(STATE).exists()
}

/// Whether [`retire`] has begun for this member.
pub(crate) fn has_left(config: &Config) -> bool {
    let state = config
        .managed_dir
        .clone()
        .and_then(|dir| State::load(&Dir(dir)).ok()?);
    state.is_some_and(|state| state.stage == Stage::Left)
}

/// Deletes the CA keys of a member that has left its cluster.
pub(crate) fn retire(dir: &Dir) -> Result<(), String> {
    State::new(Stage::Left, None).store(dir)?;
    Registration::remove(&dir.0)?;
    Ok(dir.erase()?)
}

/// The `etcd.conf` in a copied directory has the original's paths, so a command would act on the original.
pub(crate) fn refuse_copy(conf: &Path, config: &Config) -> Result<(), String> {
    let beside = conf.with_file_name(STATE).canonicalize();
    match (&config.managed_dir, beside) {
        (Some(dir), Ok(beside))
            if dir.join(STATE).canonicalize().ok().as_ref() != Some(&beside) =>
        {
            Err(format!(
                "{} describes the member in {}. If the directory was moved or copied, correct the paths in that file",
                conf.display(),
                dir.display()
            ))
        }
        _ => Ok(()),
    }
}

/// The `--dir` argument with which a suggested command finds the member in `dir`.
pub(crate) fn dir_argument(dir: &Path, is_service: bool) -> String {
    match is_service {
        true => String::new(),
        false => format!(" --dir {}", health::shell_quote(&dir.to_string_lossy())),
    }
}
