//! The oldest release that may run beside this one (`docs/reference/stability.md`).

use state::version::Version;

/// The last release, from which a rolling upgrade starts.
pub const LAST: &str = "0.6.0";

/// Whether a member that reports this program, such as `Quorate 0.4.0`, is older than [`LAST`].
/// False for etcd, and if the version is unknown.
pub fn is_too_old(program: &str) -> bool {
    let version = program.strip_prefix("Quorate ").and_then(Version::parse);
    version.is_some_and(|version| Some(version) < Version::parse(LAST))
}

/// The error for a `subject`, such as "the member", that is older than [`LAST`].
pub fn too_old(subject: &str) -> String {
    format!(
        "{subject} runs a release before Quorate {LAST}; first upgrade every member to {LAST}, \
         and only then to this release"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quorate_before_the_last_release_is_too_old() {
        assert!(is_too_old("Quorate 0.1.0") && is_too_old("Quorate 0.5.10"));
        let last = format!("Quorate {LAST}");
        let own = concat!("Quorate ", env!("CARGO_PKG_VERSION"));
        for program in [&last, own, "Quorate 10.0.0", "Quorate", "etcd 0.4.9", ""] {
            assert!(!is_too_old(program), "{program}");
        }
    }
}
