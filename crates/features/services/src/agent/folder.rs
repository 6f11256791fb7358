//! Reads the services directory, and decides which of its files are meant as service files.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

const FILES_MAX: usize = 10_000;
const FILE_BYTES_MAX: usize = 1 << 20;
const FOLDER_BYTES_MAX: usize = 16 << 20;
/// This much of a file with another name is searched for a service.
const SAMPLE_BYTES: usize = 4 << 10;

/// The extensions of backups, of package managers' copies, and of documents and examples.
const IGNORED_EXTENSIONS: &[&str] = &[
    "back", "backup", "bak", "bk", "bkp", "default", "disable", "disabled", "dist", "example",
    "md", "new", "off", "old", "orig", "rej", "rst", "sample", "save", "swo", "swp", "temp", "tmp",
];
const IGNORED_EXTENSION_PREFIXES: &[&str] = &["apk-", "bak", "dpkg-", "pac", "rpm", "ucf-"];

/// The reason why a file is not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Skip {
    pub cause: String,
    pub remedy: &'static str,
}

pub(super) type Content = Result<Vec<u8>, Skip>;
/// The files by path.
pub(super) type Listing = BTreeMap<String, Content>;

impl Skip {
    pub(super) fn new(cause: impl ToString, remedy: &'static str) -> Skip {
        Skip {
            cause: cause.to_string(),
            remedy,
        }
    }
}

/// Reads the files of `folder`. At a limit, those for which `is_in_use` holds have priority.
pub(super) fn read(folder: &Path, is_in_use: impl Fn(&str) -> bool) -> Result<Listing, Skip> {
    let unreadable = |why: io::Error| match why.kind() {
        ErrorKind::NotFound => Skip::new(
            why,
            "create the directory again; an empty one deregisters all services",
        ),
        _ => Skip::new(why, "let the agent's user read the directory"),
    };
    let (mut paths, mut others) = (Vec::new(), 0);
    let mut listing = Listing::new();
    for entry in fs::read_dir(folder).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        let shown = path.display().to_string();
        let name = name_of(&path);
        if is_ignored(&name) {
            continue;
        }
        let is_new = !is_in_use(&shown);
        others += usize::from(is_new);
        if !is_new || others <= FILES_MAX {
            paths.push((is_new, shown, path, name));
        }
    }
    paths.sort();
    if paths.len() > FILES_MAX || others > FILES_MAX {
        paths.truncate(FILES_MAX);
        let cause = format!("the directory has more than {FILES_MAX} files");
        let skip = Skip::new(cause, "remove files, or list several services in one");
        listing.insert(folder.display().to_string(), Err(skip));
    }

    let mut room = FOLDER_BYTES_MAX;
    for (_, shown, path, name) in paths {
        let content = match name.rsplit_once('.') {
            Some((_, "yaml" | "yml" | "json")) => read_file(&path, &mut room),
            // Consul's own settings may be in the same directory.
            Some((_, "hcl"))
                if head(&path, FILE_BYTES_MAX).is_ok_and(|it| !mentions_service(&it)) =>
            {
                None
            }
            Some((_, "hcl")) => read_file(&path, &mut room),
            _ => misnamed(&path).map(Err),
        };
        listing.extend(content.map(|content| (shown, content)));
    }
    Ok(listing)
}

fn name_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().to_ascii_lowercase()
}

fn is_ignored(name: &str) -> bool {
    // Kubernetes' volumes also have names with a dot.
    let is_editors = name.starts_with(['.', '#']) || name.ends_with('~');
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_dated = extension.matches(|c: char| c.is_ascii_digit()).count() >= 4
        || extension.parse::<u16>().is_ok();
    let is_read = matches!(extension, "yaml" | "yml" | "json");
    is_editors
        || is_dated
        || (name.starts_with("readme") && !is_read)
        || IGNORED_EXTENSIONS.contains(&extension)
        || (IGNORED_EXTENSION_PREFIXES.iter()).any(|prefix| extension.starts_with(prefix))
}

/// `None`: the file was removed just now. Subtracts its size from `room`.
fn read_file(path: &Path, room: &mut usize) -> Option<Content> {
    let bytes = match head(path, FILE_BYTES_MAX.min(*room) + 1) {
        Ok(bytes) => bytes,
        Err(why) if why.kind() == ErrorKind::NotFound => {
            let remedy = "restore the link's target, or remove the link";
            let skip = Skip::new("it is a link to a missing file", remedy);
            return path.is_symlink().then_some(Err(skip));
        }
        Err(why) if why.kind() == ErrorKind::PermissionDenied => {
            let remedy = "let the agent's user read it, for example with chmod 644";
            return Some(Err(Skip::new(why, remedy)));
        }
        Err(why) => return Some(Err(Skip::new(why, "replace it by a file, or remove it"))),
    };

    Some(if bytes.len() > FILE_BYTES_MAX {
        Err(Skip::new("it is larger than 1 MiB", "split it"))
    } else if bytes.len() > *room {
        let cause = "the service files together are larger than 16 MiB";
        Err(Skip::new(cause, "remove some"))
    } else {
        *room -= bytes.len();
        Ok(bytes)
    })
}

/// The first bytes of a regular file. Opening a pipe would block.
fn head(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    let file = fs::File::open(path)?;
    file.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// `None`: the file describes no service, like a certificate or a script.
fn misnamed(path: &Path) -> Option<Skip> {
    mentions_service(&head(path, SAMPLE_BYTES).ok()?).then(|| {
        Skip::new(
            "its name does not end in .yaml, .yml, .json or .hcl",
            "rename it; to keep it unused, add .disabled",
        )
    })
}

/// Whether a text in YAML, JSON, TOML or HCL has a key of a service or a standalone check.
fn mentions_service(bytes: &[u8]) -> bool {
    let text = machine::text_file::decode(bytes).to_ascii_lowercase();
    let is_key = |part: &str| {
        let key = part.strip_suffix([':', '=', '{']).unwrap_or_default();
        let key = key.trim_matches([' ', '\t', '-', '"', '\'']);
        matches!(
            key,
            "name" | "service" | "services" | "check" | "checks" | "service_id"
        )
    };
    let mut parts = text.split_inclusive(['\n', ',', '[', '{', ':', '=']);
    !text.starts_with("#!") && parts.any(is_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE: &str = "name: web\nport: 80\n";

    fn cause_of(name: &str, text: &str) -> Option<String> {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(name), text).unwrap();
        let (_, content) = read(folder.path(), |_| false).unwrap().pop_first()?;
        Some(content.map_or_else(|skip| skip.cause, |_| "read".to_owned()))
    }

    #[test]
    fn a_misnamed_service_is_reported_and_other_files_are_ignored() {
        for name in ["web.conf", "web.yaml.txt", "web", "web.ymal", "web.yaml.j2"] {
            assert!(cause_of(name, SERVICE).unwrap().contains(".yml"), "{name}");
        }
        for name in ["web.YAML", "readme.yml", "web.old.json"] {
            assert_eq!(cause_of(name, SERVICE).unwrap(), "read");
        }
        let hcl = cause_of("web.hcl", "service {\n  port = 80\n}");
        assert_eq!(hcl.unwrap(), "read");
        let check = cause_of("port.hcl", "check {\n  tcp = \":80\"\n}");
        assert_eq!(check.unwrap(), "read");

        let copies = "README README.txt a.yaml.bak a.yaml.dpkg-old a.yaml.rpmsave a.yaml~ \
                      .a.yaml.swp #a.yaml# a.yaml.2027-01-06 a.yaml.1 a.yaml.disabled";
        for name in copies.split(' ') {
            assert_eq!(cause_of(name, SERVICE), None, "{name}");
        }
        for (name, text) in [
            ("ca.pem", "-----BEGIN CERTIFICATE-----"),
            ("check", "#!/bin/sh\nname=a"),
            ("consul.hcl", "node_name = \"a\""),
        ] {
            assert_eq!(cause_of(name, text), None, "{name}");
        }
    }

    #[test]
    fn only_a_regular_file_may_have_the_name_of_a_service_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        std::os::unix::fs::symlink("missing", path("a.yaml")).unwrap();
        fs::create_dir(path("b.yaml")).unwrap();
        fs::create_dir(path("data")).unwrap();

        let listing = read(folder.path(), |_| false).unwrap();
        let causes = listing.into_values().map(|one| one.unwrap_err().cause);
        assert_eq!(
            Vec::from_iter(causes),
            ["it is a link to a missing file", "it is not a regular file"]
        );
    }

    #[test]
    fn at_the_limit_a_new_file_displaces_none_that_is_in_use() {
        let folder = tempfile::tempdir().unwrap();
        for number in 10..27 {
            let path = folder.path().join(format!("{number}.yaml"));
            fs::write(path, vec![b'#'; FILE_BYTES_MAX]).unwrap();
        }
        let mut listing = read(folder.path(), |path| !path.ends_with("/10.yaml")).unwrap();
        listing.retain(|_, content| content.is_err());
        assert!(listing.len() == 1 && listing.keys().all(|path| path.ends_with("/10.yaml")));
    }
}
