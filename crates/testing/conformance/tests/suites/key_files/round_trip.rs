//! The property that any keys and values survive an export and an import, in every format.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use conformance::suite::{self, Rng};

use super::{Fixture, Keys};

/// Pieces that mean something to a file system, to Git, to JSON or YAML, or to our own escapes.
/// Commas separate them.
const PIECES: &str = "a,A,a-,/,//,.,..,../,.git,.quorate-keys,~,#,.bak,Thumbs.db,%,%41,%value,\
    %-0123abcd,%long-names.json,base64:,base64,kvs,header,count,more,true,no,null,1.10,<<,---,...,\
    : , #,- ,|,?,*,&,!,{,\",',\\, ,\t,\n,\n\n,\n ,x\ny,\r\n,\0,\x7f,\u{85},\u{a0},\u{2028},\
    \u{feff},\u{ffff},é,É,e\u{301},ß,SS,键,😀";

fn random_bytes(rng: &mut Rng, pieces: &[&str], count_max: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..rng.below(count_max + 1) {
        let piece = pieces[rng.below(pieces.len() as u64) as usize];
        match rng.below(40) {
            0 | 1 => bytes.push(rng.next_u64() as u8),
            2 => bytes.extend(piece.repeat(rng.below(300) as usize).bytes()),
            3..8 => bytes.push(b'\n'),
            _ => bytes.extend(piece.bytes()),
        }
    }
    bytes
}

/// Most names derive from earlier ones, so that they collide as files, folders and spellings.
fn random_keys(rng: &mut Rng, count: u64) -> Keys {
    let pieces = Vec::from_iter(PIECES.split(','));
    let mut names = Vec::from_iter(pieces.iter().map(|piece| piece.as_bytes().to_vec()));
    names.extend([Vec::new(), vec![b'n'; 5000]]);
    for _ in 0..count {
        let earlier = &names[rng.below(names.len() as u64) as usize][..];
        let fresh = random_bytes(rng, &pieces, 2);
        names.push(match rng.below(5) {
            0 => fresh,
            1 => earlier.to_ascii_uppercase(),
            2 => [earlier, &fresh[..]].concat(),
            _ => [earlier, &fresh[..]].join(&b'/'),
        });
    }
    names
        .into_iter()
        .map(|name| (name, random_bytes(rng, &pieces, 6)))
        .collect()
}

/// Asserts that only the owner has access, and that macOS could store all names.
fn assert_private_and_portable(path: &Path) {
    assert_eq!(
        path.metadata().unwrap().permissions().mode() & 0o077,
        0,
        "{path:?}"
    );
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(path).into_iter().flatten().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        assert!(
            names.insert(name.replace("e\u{301}", "é").to_uppercase()),
            "{entry:?}"
        );
        assert_private_and_portable(&entry.path());
    }
}

#[test]
fn any_keys_and_values_survive_a_round_trip() {
    const PATHS: [&str; 3] = ["tree", "keys.json", "keys.yaml"];
    let seed = suite::seed();
    println!("QUORATE_SEED={seed}");
    let mut rng = Rng(seed);

    for fixture in Fixture::both() {
        // The second round replaces the files and the imported keys of the first.
        for _ in 0..2 {
            let keys = random_keys(&mut rng, suite::number("QUORATE_KEYS", 300));
            fixture.ctl("del --prefix /a/");
            fixture.put("/a/", &keys);

            for path in PATHS {
                fixture.expect(&format!("export /a/ {path} --overwrite"), 0, "Exported");
                assert_private_and_portable(&fixture.path(path));
                fixture.expect(&format!("diff /a/ {path}"), 0, "");

                let import = format!("import {path}/ {path} -y --prune --force-prune --verbatim");
                fixture.expect(&import, 0, "Keys changed");
                assert!(fixture.get(&format!("{path}/")) == keys, "{path} differs");
            }
            assert_eq!(fs::read_dir(&fixture.dir).unwrap().count(), PATHS.len());
        }
    }
}
