//! A file with one endpoint on each line, which an agent keeps equal to the cluster's voters.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use crate::Endpoint;

/// Precedes the path where a list of endpoints is expected.
pub const SCHEME: &str = "file://";
const BYTES_MAX: u64 = 64 << 10;

/// Returns at least one endpoint.
///
/// # Errors
/// The file cannot be read, is empty, or has a line that is no address.
pub fn read(path: &Path) -> io::Result<Vec<Endpoint>> {
    let text = io::read_to_string(File::open(path)?.take(BYTES_MAX))?;
    let lines = text.trim_start_matches('\u{feff}').split_whitespace();
    let endpoints: Result<Vec<_>, _> = lines.map(Endpoint::parse).collect();
    match endpoints.map_err(io::Error::other)? {
        endpoints if endpoints.is_empty() => Err(io::Error::other("it lists no endpoint")),
        endpoints => Ok(endpoints),
    }
}

/// The endpoints of `new`. Those in `old` keep their order, and the others get random places, so that
/// a new member receives its share of the clients, and no other client moves.
pub(crate) fn merged(old: &[Endpoint], mut new: Vec<Endpoint>, is_secure: bool) -> Vec<Endpoint> {
    if is_secure {
        new.iter_mut().for_each(Endpoint::require_tls);
    }
    let position = |list: &[Endpoint], one: &Endpoint| {
        let text = one.to_string();
        list.iter().position(|other| other.to_string() == text)
    };
    let mut merged = old.to_vec();
    merged.retain(|one| position(&new, one).is_some());
    for one in new {
        if position(&merged, &one).is_none() {
            merged.insert(fastrand::usize(..=merged.len()), one);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_the_order_of_the_remaining_endpoints_and_their_tls() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(Endpoint::in_list));
        let old = list("https://c:1 https://a:1 https://b:1");
        let mut merged = merged(&old, list("https://b:1 https://c:1 http://d:1"), true);
        let added = merged.iter().position(|one| !old.contains(one)).unwrap();
        let mut secured = Endpoint::in_list("http://d:1");
        secured.require_tls();
        assert_eq!(merged.remove(added), secured);
        assert_eq!(merged, list("https://c:1 https://b:1"));
    }
}
