//! `keys diff` between two prefixes, and as input for the real `patch` and `git apply`.

use std::fs;
use std::process::Command;

use conformance::process;
use conformance::suite::{self, Rng};

use super::{Fixture, Keys, keys};

/// Few lines, so that they repeat, and those that mean something in a diff.
const LINES: [&[u8]; 14] = [
    b"}\n",
    b"}\n",
    b"a\n",
    b"b\n",
    b"\n",
    b"a\r\n",
    b" \t\n",
    b"-- a\n",
    b"++ a\n",
    b"@@ -1 +1 @@\n",
    b"\\ No newline at end of file\n",
    b"diff --git a b\n",
    b"\x1b[0m\x0c\r\xe2\x80\x8b\xc3\xa9\n",
    b"\xff\0\n",
];
const NAMES: [&str; 9] = [
    "key", "a b", "end ", "\"q\"", "100%", "é\\", "t\tab", "db/../x", ".git/a",
];

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}

/// A value before and after some edits. `None`: the key does not exist.
fn random_edit(rng: &mut Rng) -> [Option<Vec<u8>>; 2] {
    let choice = &LINES[..pick(rng, &[3, 3, 5, 13, 14])];
    let count = pick(rng, &[0, 1, 2, 5, 30]);
    let old = Vec::from_iter((0..count).map(|_| pick(rng, choice)));

    let mut new = old.clone();
    for _ in 0..rng.below(5) {
        let at = rng.below(new.len() as u64 + 1) as usize;
        if at < new.len() && rng.below(2) == 0 {
            new.remove(at);
        } else {
            new.insert(at, pick(rng, choice));
        }
    }

    [old, new].map(|lines| {
        let mut value = lines.concat();
        if rng.below(3) == 0 {
            value.pop();
        }
        (rng.below(8) > 0).then_some(value)
    })
}

/// Applies a diff to an export of `/old/`, with each tool. The result must be `/new/`.
fn assert_applies(fixture: &Fixture, diff: &str) {
    let output = fixture.command(diff).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    fixture.write("changes.patch", output.stdout);

    let run = |dir: &str, line: &str| {
        let mut words = process::words(line);
        let mut command = Command::new(words.next().unwrap());
        command.args(words).current_dir(fixture.path(dir));
        process::ok(command.env("GIT_CONFIG_GLOBAL", "/dev/null"));
    };
    run(".", "git init --quiet");

    for (dir, tool) in [
        (
            "tree",
            "patch -p2 --fuzz=0 --force --quiet -i ../changes.patch",
        ),
        (
            ".",
            "git apply -p2 --directory=tree --whitespace=nowarn changes.patch",
        ),
    ] {
        fixture.expect("export /old/ tree", 0, "");
        run(dir, tool);
        fixture.expect("diff /new/ tree", 0, "");
        fs::remove_dir_all(fixture.path("tree")).unwrap();
    }
}

#[test]
fn patch_and_git_apply_turn_any_diff_into_the_new_values() {
    let seed = suite::seed();
    println!("QUORATE_SEED={seed}");
    let mut rng = Rng(seed);

    for fixture in Fixture::both() {
        let mut sides = [Keys::new(), Keys::new()];
        for number in 0..suite::number("QUORATE_KEYS", 400) {
            let name = format!("{number:05}{}", pick(&mut rng, &NAMES));
            let values = random_edit(&mut rng);
            for (side, value) in sides.iter_mut().zip(values) {
                side.extend(value.map(|value| (name.clone().into(), value)));
            }
        }
        fixture.put("/old/", &sides[0]);
        fixture.put("/new/", &sides[1]);

        fixture.expect("export /new/ new.json", 0, "");
        assert_applies(&fixture, "diff /old/ new.json --text");
    }
}

#[test]
fn a_patch_finds_the_file_of_a_key_that_is_also_a_folder() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/old/", &keys("a=1 a/x=1 b=1 b-c=1 b/x=1 c=1 c-d=1 d/x=1"));
    fixture.put(
        "/new/",
        &keys("a=2 a/x=2 b=2 b-c=2 b/x=1 c=2 c-d=1 d=2 d/x=1 e=2 e/x=2"),
    );
    assert_applies(&fixture, "diff /old/ /new/");
}

#[test]
fn large_values_apply_and_binary_ones_are_only_named() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/old/", &keys(&format!("a= long={}", "\n".repeat(100_001))));
    fixture.put("/new/", &keys("b= long=short"));
    assert_applies(&fixture, "diff /old/ /new/");

    fixture.put("/new/", &keys("b=\0"));
    fixture.expect(
        "diff /old/ /new/",
        1,
        "Binary values differ (0 -> 1 bytes): /old/b\n",
    );
}

#[test]
fn two_prefixes_are_compared_unless_the_second_is_a_path() {
    for fixture in Fixture::both() {
        fixture.put("/a/", &keys("same=1 x=1\n"));
        fixture.put("b/", &keys("same=1 x=2\n"));
        fixture.put("/c/", &keys("same=1 x=1\n"));
        let expected = "--- /a/x\t(revision 4)\n+++ /a/x\t(b/)\n@@ -1 +1 @@\n-1\n+2\n";
        assert_eq!(fixture.expect("diff /a/ b/", 1, ""), expected);
        assert_eq!(fixture.expect("diff /a /c", 0, ""), "");

        fixture.expect("diff /a/ /typo/", 2, "no such file or directory");
        fixture.expect("diff b/ b/", 2, "cannot read b/");
        fixture.expect("diff /a/ /typo/ --prefixes", 1, "+++ /dev/null");

        fixture.expect("export /a/ b", 0, "");
        fixture.expect("diff /a/ b/", 0, "");
        assert_eq!(fixture.expect("diff /a/ b/ --prefixes", 1, ""), expected);
    }
}
