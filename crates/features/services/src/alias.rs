//! The lowercase copy of an instance whose service name has a capital letter.
//!
//! Names match in any case, but permissions and etcd's gRPC resolver do not. So a registrar keeps
//! the key `services/Web/ID` for the resolver, and adds `services/web/ID@Web` for the users who
//! may read only `services/web/`. A reader that has both keys ignores the second.

use bytes::Bytes;

/// The place of a service's name in the keys of one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Alias(std::ops::Range<usize>);

impl Alias {
    /// For a key that ends with `NAME/ID`. `None`: the name is in lowercase.
    pub(crate) fn of(key: &str, name: &str, id: &str) -> Option<Alias> {
        let start = key.strip_suffix(&format!("{name}/{id}"))?.len();
        has_capital(name).then(|| Alias(start..start + name.len()))
    }

    /// The alias of the instance's key, which may have a suffix by now.
    pub(crate) fn key(&self, original: &[u8]) -> Bytes {
        let mut key = [original, b"@", &original[self.0.clone()]].concat();
        key[self.0.clone()].make_ascii_lowercase();
        key.into()
    }
}

/// The key, the name and the ID of the original, if the key with this `name` and `id` is an alias.
pub(crate) fn original<'a>(
    key: &[u8],
    name: &str,
    id: &'a str,
) -> Option<(Bytes, &'a str, &'a str)> {
    let (own_id, spelling) = id.rsplit_once('@')?;
    if !spelling.eq_ignore_ascii_case(name) || !has_capital(spelling) || has_capital(name) {
        return None;
    }
    let prefix = key.strip_suffix(format!("{name}/{id}").as_bytes())?;
    let key = [prefix, spelling.as_bytes(), b"/", own_id.as_bytes()].concat();
    Some((key.into(), spelling, own_id))
}

fn has_capital(name: &str) -> bool {
    name.bytes().any(|byte| byte.is_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_changes_its_case_and_the_original_can_be_derived() {
        let alias = Alias::of("Web/Web/Web/A", "Web", "Web/A").expect("a capital");
        let key = alias.key(b"Web/Web/Web/A@h:1");
        assert_eq!(key, "Web/web/Web/A@h:1@Web");
        assert_eq!(
            original(&key, "web", "Web/A@h:1@Web"),
            Some(("Web/Web/Web/A@h:1".into(), "Web", "Web/A@h:1"))
        );

        assert_eq!(Alias::of("Apps/web/A", "web", "A"), None);
        for id in ["a@web", "a@Db", "Web"] {
            assert_eq!(original(format!("s/web/{id}").as_bytes(), "web", id), None);
        }
    }
}
