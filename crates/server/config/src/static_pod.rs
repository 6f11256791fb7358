//! Reads a member's options from a static pod manifest, such as kubeadm's `etcd.yaml`.
//!
//! The commands that read one run on the node, so each path in the container is translated to its
//! `hostPath`. If that is impossible, the manifest is refused: the same path on the node could hold
//! another member's data.

use std::io;
use std::path::{Component, Path, PathBuf};

use serde_json::Value as Json;

use super::env_file::EnvFile;
use super::given::Given;
use super::value::Value;
use super::{Config, Env, Report, check, complete, gather, table};

/// Linux's limit for one argument or variable. It bounds nested `$(NAME)` references.
const WORD_BYTES_MAX: usize = 128 << 10;

/// The manifest from which a command has read a member's options.
#[derive(Clone, Debug)]
pub struct StaticPod {
    /// The path of the manifest, as given.
    pub manifest: String,
    /// The flags of the container's command, before old names are translated.
    flags: Vec<&'static table::Row>,
}

impl StaticPod {
    /// The flags with which etcd 3.`minor` would refuse to start.
    pub fn flags_unknown_to_etcd(&self, minor: u32) -> Vec<&'static str> {
        let minor = minor.to_string();
        let rows = self.flags.iter();
        let unknown = rows.filter(|row| !row.releases.contains(&minor));
        unknown.map(|row| row.name).collect()
    }
}

/// Whether the file is a Kubernetes object, even one with a syntax error.
pub(super) fn is_manifest(bytes: &[u8]) -> bool {
    let text = machine::text_file::decode(bytes);
    let has_key = |key: &str| {
        let mut entries = text.lines().filter_map(|line| line.split_once(':'));
        entries.any(|(name, _)| name.trim_matches([' ', '"', '\'']) == key)
            || serde_json::from_str::<Json>(&text).is_ok_and(|json| json.get(key).is_some())
    };
    has_key("apiVersion") && has_key("kind")
}

/// The configuration of the pod's member, with the node's paths. `None`: `report` has the mistakes.
///
/// # Errors
/// The manifest does not show the member's options, or where its files are.
pub(super) fn read(
    path: &str,
    bytes: &[u8],
    process: &Env<'_>,
    report: &mut Report,
) -> Result<Option<Config>, String> {
    let documents = yaml::read_documents(path, bytes)?;
    let pod = documents.iter().find(|document| !document.is_null());
    let pod = pod.filter(|pod| pod["kind"] == "Pod");
    let spec = &pod.ok_or("expected a static pod manifest, with `kind: Pod`")?["spec"];
    let (container, arguments) = find_member(spec)?;

    let variables = Variables::of(container)?;
    let arguments = arguments.iter().map(|word| variables.expand(word));
    let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
    let flags = check::read_flags("the container's command", &arguments, report);
    let static_pod = StaticPod {
        manifest: path.to_owned(),
        flags: table::rows()
            .filter(|row| flags.is_given(row.name))
            .collect(),
    };

    let mounts = Mounts::of(spec, container);
    let read_file =
        |name: &str| (process.read_file)(&mounts.on_node(name).map_err(io::Error::other)?);
    let mut env = Env {
        program: process.program.clone(),
        env: variables.known,
        read_file: &read_file,
        default_host: process.default_host,
    };
    let Some(mut given) = gather(flags, &env, &EnvFile::default(), report) else {
        return Ok(None);
    };

    mounts.translate_options(&mut given)?;
    // Variables such as `AWS_CA_BUNDLE` name files too.
    for (_, value) in &mut env.env {
        if value.starts_with('/')
            && let Ok(path) = mounts.on_node(value)
        {
            *value = path;
        }
    }

    Ok(complete(given, &env, report).map(|mut config| {
        config.static_pod = Some(static_pod);
        config
    }))
}

fn items(list: &Json) -> &[Json] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

/// The container that runs the member, and the arguments after the program's name.
fn find_member(spec: &Json) -> Result<(&Json, Vec<&str>), String> {
    let is_server = |name: &str| matches!(name.rsplit('/').next(), Some("etcd" | "quorate"));
    let mut found = Vec::new();
    for container in items(&spec["containers"]) {
        let words = items(&container["command"]).iter();
        let words: Vec<_> = words.chain(items(&container["args"])).map(text).collect();
        match words.first().filter(|word| !word.starts_with('-')) {
            Some(program) if is_server(program) => found.push((container, words[1..].to_vec())),
            // The image chooses the program.
            None if is_server(text(&container["name"])) => found.push((container, words)),
            _ => {}
        }
    }

    // A sidecar may run a subcommand, such as `etcd grpc-proxy`.
    found.retain(|(_, words)| {
        words
            .first()
            .is_none_or(|word| word.starts_with(['-', '$']))
    });
    match found.len() {
        1 => Ok(found.remove(0)),
        count => Err(format!(
            "expected one container that runs etcd or quorate without a shell, but found {count}"
        )),
    }
}

/// A container's environment.
#[derive(Default)]
struct Variables {
    known: Vec<(String, String)>,
    /// The names whose values only the kubelet knows.
    unknown: Vec<String>,
}

impl Variables {
    fn of(container: &Json) -> Result<Variables, String> {
        if !items(&container["envFrom"]).is_empty() {
            return Err(needs_kubelet("`envFrom`"));
        }

        let mut variables = Variables::default();
        for entry in items(&container["env"]) {
            let name = text(&entry["name"]);
            let value = if entry["valueFrom"].is_null() {
                variables.expand(text(&entry["value"]))
            } else {
                Err(needs_kubelet(name))
            };
            variables.known.retain(|(earlier, _)| earlier != name);
            match value {
                Ok(value) => variables.known.push((name.to_owned(), value)),
                Err(why) if name.starts_with("ETCD_") => return Err(why),
                Err(_) => variables.unknown.push(name.to_owned()),
            }
        }
        Ok(variables)
    }

    /// Replaces `$(NAME)` and `$$` as the kubelet does. An undefined reference stays unchanged.
    fn expand(&self, word: &str) -> Result<String, String> {
        let mut expanded = String::new();
        let mut rest = word;
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            let reference = after.strip_prefix('(').and_then(|it| it.split_once(')'));
            let Some((name, tail)) = reference else {
                expanded.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
                continue;
            };

            match self.known.iter().find(|(known, _)| known == name) {
                Some((_, value)) => expanded.push_str(value),
                None if self.unknown.iter().any(|it| it == name) => {
                    return Err(needs_kubelet(name));
                }
                None => expanded.extend(["$(", name, ")"]),
            }
            if expanded.len() > WORD_BYTES_MAX {
                return Err(format!(
                    "a value with $({name}) exceeds {WORD_BYTES_MAX} bytes"
                ));
            }
            rest = tail;
        }
        Ok(expanded + rest)
    }
}

fn needs_kubelet(what: &str) -> String {
    format!("only the kubelet can resolve {what}; use a copy of the manifest with literal values")
}

/// A container's view of the node's files.
struct Mounts {
    working_dir: PathBuf,
    /// Each mount point, with its path on the node if that is known.
    points: Vec<(PathBuf, Option<PathBuf>)>,
}

impl Mounts {
    fn of(spec: &Json, container: &Json) -> Mounts {
        let on_node = |mount: &Json| {
            let mut volumes = items(&spec["volumes"]).iter();
            let volume = volumes.find(|volume| volume["name"] == mount["name"])?;
            let path = Path::new(volume["hostPath"]["path"].as_str()?);
            let is_literal = path.is_absolute() && mount["subPathExpr"].is_null();
            is_literal.then(|| path.join(text(&mount["subPath"])))
        };
        let point = |mount: &Json| {
            (
                Path::new("/").join(text(&mount["mountPath"])),
                on_node(mount),
            )
        };
        Mounts {
            working_dir: text(&container["workingDir"]).into(),
            points: items(&container["volumeMounts"])
                .iter()
                .map(point)
                .collect(),
        }
    }

    /// Translates a path through the innermost mount that contains it.
    fn on_node(&self, path: &str) -> Result<String, String> {
        let path = self.working_dir.join(path);
        if path.is_relative() || path.components().any(|part| part == Component::ParentDir) {
            return Err(format!(
                "{} must be an absolute path without `..`",
                path.display()
            ));
        }

        let containing = self
            .points
            .iter()
            .filter_map(|(point, on_node)| Some((on_node, path.strip_prefix(point).ok()?)));
        let Some((Some(root), below)) = containing.min_by_key(|(_, below)| below.iter().count())
        else {
            return Err(format!("{} is not on a hostPath volume", path.display()));
        };
        let translated: PathBuf = root.iter().chain(below).collect();
        Ok(translated.display().to_string())
    }

    fn translate_options(&self, given: &mut Given) -> Result<(), String> {
        let data_dir = given.text("data-dir");
        if data_dir.is_empty() {
            return Err("the container sets no --data-dir".to_owned());
        }
        let member_dir = self.working_dir.join(data_dir).join("member");
        let mut points = self.points.iter();
        if let Some((point, _)) = points.find(|(point, _)| point.starts_with(&member_dir)) {
            return Err(format!(
                "{} is a separate volume inside the data directory",
                point.display()
            ));
        }

        for (name, value) in given.values_mut() {
            let texts = match value {
                Value::Text(text) => std::slice::from_mut(text),
                Value::List(texts) => texts.as_mut_slice(),
                _ => continue,
            };
            for text in texts.iter_mut().filter(|text| !text.is_empty()) {
                *text = self
                    .translate(name, text)
                    .map_err(|why| format!("--{name}: {why}"))?;
            }
        }
        Ok(())
    }

    /// Translates the paths in one value of an option.
    fn translate(&self, option: &str, value: &str) -> Result<String, String> {
        let after_prefix = |text: &str, prefix: &str| match text.strip_prefix(prefix) {
            Some(path) => self.on_node(path).map(|path| format!("{prefix}{path}")),
            None => Ok(text.to_owned()),
        };
        match option {
            "backup-url" if value.starts_with('/') => self.on_node(value),
            "backup-url" => after_prefix(value, "file://"),
            "backup-recipients" => {
                // Keys stay as they are. Only an SSH key can look like a path.
                let items = value.split(',').map(str::trim).map(|item| {
                    let is_path = item.contains(['/', '.']) && !item.starts_with("ssh-");
                    if is_path {
                        self.on_node(item)
                    } else {
                        Ok(item.to_owned())
                    }
                });
                // Hide the cause: it would repeat the item, which may be a secret key given by
                // mistake.
                let items = items.collect::<Result<Vec<_>, _>>();
                Ok(items
                    .map_err(|_| "each file needs an absolute path on a hostPath volume")?
                    .join(","))
            }
            "auth-token" => {
                let parts = value
                    .split(',')
                    .map(|part| after_prefix(&after_prefix(part, "pub-key=")?, "priv-key="));
                Ok(parts.collect::<Result<Vec<_>, String>>()?.join(","))
            }
            // A log that stays in the container must not create a file on the node.
            "log-outputs" | "audit-log" if value.starts_with('/') => {
                Ok(self.on_node(value).unwrap_or_else(|_| "stderr".to_owned()))
            }
            "discovery-cert" | "discovery-key" | "discovery-cacert" => self.on_node(value),
            _ if option.ends_with("-file") || option.ends_with("-dir") => self.on_node(value),
            _ => Ok(value.to_owned()),
        }
    }
}
