//! Tolerates comments after the values in an environment file, as in `ETCD_NAME="a"  # first`.
//!
//! systemd appends such a comment to the value. A configuration that works that way keeps its
//! meaning; any other is read without the comments. Start with [`strip`].

use std::io::ErrorKind;
use std::path::Path;

use super::env_file::{EnvFile, Variable};
use super::given::{self, Flags};
use super::{Config, Env, Report, load, table};

/// The input of a start, without the comments.
pub(super) struct Stripped<'a> {
    pub args: Vec<String>,
    pub env: Env<'a>,
    pub file: EnvFile,
    /// Names the lines whose comments are ignored.
    pub warning: String,
}

/// Removes the comments that reached `env` from `file`. `None`: use the input as it was passed.
pub(super) fn strip<'a>(args: &[String], env: &Env<'a>, file: &EnvFile) -> Option<Stripped<'a>> {
    let lines = (env.env.iter()).filter_map(|(name, value)| file.line(name, value));
    let (kept, commented): (Vec<_>, Vec<_>) = lines
        .filter(|line| line.without_comment.is_some())
        .partition(|line| locates_data(line, env));
    let path = &commented.first()?.source.path;

    let mut stripped = Stripped {
        args: args.to_vec(),
        env: Env {
            program: env.program.clone(),
            env: env.env.clone(),
            ..*env
        },
        file: file.clone(),
        warning: warning(path, &commented, &kept),
    };
    for line in &commented {
        stripped.remove_comment(line);
    }

    let as_passed = try_load(args, env, file);
    let as_meant = try_load(&stripped.args, &stripped.env, &stripped.file);
    let is_needed = match (as_passed, as_meant) {
        (Ok(passed), Ok(meant)) => cannot_start(&passed, &meant, &commented, env),
        (Ok(_), Err(_)) => false,
        (Err(_), Ok(_)) => true,
        // Report only the errors that the operator has to correct.
        (Err(passed), Err(meant)) => passed != meant,
    };
    is_needed.then_some(stripped)
}

impl Stripped<'_> {
    fn remove_comment(&mut self, line: &Variable) {
        let Some(bare) = &line.without_comment else {
            return;
        };
        self.env.env.retain(|(name, _)| *name != bare.name);
        if !bare.text.is_empty() {
            self.env.env.push((bare.name.clone(), bare.text.clone()));
        }
        for variable in &mut self.file.variables {
            if variable.place == line.place {
                variable.source = bare.clone();
            }
        }

        // CentOS's unit repeats variables as flags: `--name="${ETCD_NAME}"`.
        let Some(row) = table::find_variable(&bare.name) else {
            return;
        };
        let mut follows_flag = false;
        for arg in &mut self.args {
            let rest = arg.trim_start_matches('-').strip_prefix(row.name);
            let has_value = follows_flag || rest.is_some_and(|rest| rest.starts_with('='));
            follows_flag = rest == Some("");
            if has_value {
                *arg = arg.replace(&line.source.text, &bare.text);
            }
        }
    }
}

fn try_load(args: &[String], env: &Env<'_>, file: &EnvFile) -> Result<Config, Vec<String>> {
    let mut report = Report::default();
    match given::read_flags(args)? {
        (Flags::Start(flags), _) => load(flags, env, file, &mut report).ok_or(report.mistakes),
        (Flags::Help, _) => Err(Vec::new()),
    }
}

/// Whether the comments keep the member from starting, although each value is valid.
fn cannot_start(passed: &Config, meant: &Config, commented: &[&Variable], env: &Env<'_>) -> bool {
    if commented
        .iter()
        .any(|line| hides_tls_file(line, passed, env))
    {
        return true;
    }
    // An earlier start ignored the comments, and only some of them have been removed since.
    if !has_data(&passed.data_dir, env) && has_data(&meant.data_dir, env) {
        return true;
    }

    // Only a bootstrap needs the name in the member list, but a restart must get the same name.
    // Other options of a member that has data may rely on their comments.
    let is_listed = |config: &Config| config.bootstrap.initial_cluster.contains_key(&config.name);
    let affects_only_bootstrap = commented.iter().all(|line| {
        line.source.name == "ETCD_NAME" || line.source.name.starts_with("ETCD_INITIAL_")
    });
    !is_listed(passed)
        && is_listed(meant)
        && (passed.data_dir != meant.data_dir || affects_only_bootstrap)
}

/// Whether a listener needs the file that this line names, and cannot find it with the comment.
fn hides_tls_file(line: &Variable, config: &Config, env: &Env<'_>) -> bool {
    let name = line.source.name.trim_start_matches("ETCD_");
    let (option, listeners) = match name.strip_prefix("PEER_") {
        Some(option) => (option, &config.urls.listen_peer),
        None => (name, &config.urls.listen_client),
    };
    matches!(option, "CERT_FILE" | "KEY_FILE" | "TRUSTED_CA_FILE")
        && listeners.iter().any(|url| url.is_tls())
        && read_error(Path::new(&line.source.text), env) == Some(ErrorKind::NotFound)
}

/// Whether an earlier start has stored data under the value with its comment.
fn locates_data(line: &Variable, env: &Env<'_>) -> bool {
    let value = &line.source.text;
    match line.source.name.as_str() {
        "ETCD_DATA_DIR" => has_data(Path::new(value), env),
        "ETCD_WAL_DIR" | "ETCD_MANAGED_DIR" => is_directory(Path::new(value), env),
        "ETCD_NAME" => has_data(Path::new(&format!("{value}.etcd")), env),
        _ => false,
    }
}

fn has_data(dir: &Path, env: &Env<'_>) -> bool {
    // A directory that exists but is unreadable may have data. The start then reports the error.
    let is_unreadable = read_error(dir, env) == Some(ErrorKind::PermissionDenied)
        && dir.parent().is_some_and(|parent| is_directory(parent, env));
    is_unreadable || is_directory(&dir.join("member"), env) || is_directory(&dir.join("proxy"), env)
}

fn is_directory(path: &Path, env: &Env<'_>) -> bool {
    read_error(path, env) == Some(ErrorKind::IsADirectory)
}

fn read_error(path: &Path, env: &Env<'_>) -> Option<ErrorKind> {
    Some((env.read_file)(&path.to_string_lossy()).err()?.kind())
}

fn warning(path: &str, commented: &[&Variable], kept: &[&Variable]) -> String {
    let mut numbers: Vec<_> = commented.iter().map(|line| line.place.line).collect();
    numbers.sort_unstable();
    let numbers: Vec<_> = numbers.iter().map(usize::to_string).collect();
    let noun = if numbers.len() == 1 { "line" } else { "lines" };

    let mut text = format!(
        "ignoring the comment after the value in {noun} {} of {path}; systemd passes it as part \
         of the value, so put comments on their own lines",
        numbers.join(", ")
    );
    for line in kept {
        text += &format!(
            ". {} keeps its comment, because data is stored under that name",
            line.source.name
        );
    }
    text
}
