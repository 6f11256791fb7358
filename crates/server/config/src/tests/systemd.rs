//! Tests that a file of variables is read as systemd reads it.

use super::super::env_file::EnvFile;

/// Files, and the variables that a service of systemd 252 gets of each, joined by `|`. `None`:
/// systemd refuses the whole file.
#[rustfmt::skip]
const FILES: &[(&[u8], Option<&str>)] = &[
    (b"A=b", Some("A=b")),
    (b" A = \"b c\" \n", Some("A=b c")),
    (b"A='b\\n'", Some("A=b\\n")),
    (b"A=\"b\\\"c\\d\\$\\`\\\\\"", Some("A=b\"c\\d$`\\")),
    (b"A=b \\\n c", Some("A=b  c")),
    (b"A=\"b,\\\nc\"", Some("A=b,c")),
    (b"A='b,\\\nc'", Some("A=b,\\\nc")),
    (b"A=\\\nb", Some("A=b")),
    (b"A=\\\n  b", Some("A=  b")),
    (b"A=b\\ \nc", Some("A=b ")),
    (b"A=b \\\n\nB=1", Some("A=b |B=1")),
    (b"A=b\\", Some("A=b")),
    (b"A=\"b\\", Some("A=b")),
    (b"A=b\\\r\nc\r\nB=1", Some("A=b|B=1")),
    (b"A=\"b\\\r\nc\"\r\n", Some("A=b\\\r\nc")),
    (b"A=http://h:1 ## remark", Some("A=http://h:1 ## remark")),
    (b"A=\"b\" ##remark", Some("A=b##remark")),
    (b"A=\"b\" 'c' d\"e\" ", Some("A=bcd\"e\"")),
    (b"A=b\"", Some("A=b\"")),
    (b"A=\"b\nB=\"c\"", Some("A=b\nB=c\"")),
    (b"A=\"b\n", Some("A=b\n")),
    (b"A=${B}$(c)", Some("A=${B}$(c)")),
    (b"A=\\b\\\\", Some("A=b\\")),
    (b"A=1\rB=2\r\n", Some("A=1|B=2")),
    (b"A=1\nA=2\n", Some("A=2")),
    (b"A=1\nA=\n", Some("A=")),
    (b"# A=1\n;A=2\nB: 2\n\n\tC=3\nexport D=4\n", Some("C=3")),
    (b"1A=1\n=B=2\nA-B=3\nC\t=4", Some("C=4")),
    (b"#a\\\\\nA=1", Some("A=1")),
    (b"#a\\\r\nA=1", Some("A=1")),
    (b"#a\\ \nA=1", Some("A=1")),
    (b"A=\x01", Some("A=\u{1}")),
    (b"\xc2\xa0A=1\nB\xc2\xa0=2\nC=3\xc2\xa0", Some("C=3\u{a0}")),
    (b"\x0cA=1", Some("")),
    (b"\xef\xbb\xbf# a\nA=1", Some("A=1")),
    (b"\xef\xbb\xbfA=1\nB=2", Some("B=2")),
    (b"# \xc3\xfb\xb3\xc6=f\xfcr\nA=1", Some("A=1")),
    (b"f\xfcr\nA=1", Some("A=1")),
    (b"f\xfcr=1\nA=1", None),
    (b"A=1 # f\xfcr\nB=2", None),
    (b"A=\xef\xbf\xbe", None),
    (b"A=\xef\xb7\x90", None),
    (b"A=1\n#\x00", None),
    (b"\xff\xfeA\x00=\x001\x00", None),
];

fn variables(bytes: &[u8]) -> Option<String> {
    let file = EnvFile::new("f", bytes);
    let pairs = file.environment().into_iter();
    let pairs: Vec<_> = pairs
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    file.refusal.is_none().then(|| pairs.join("|"))
}

#[test]
fn a_file_is_read_as_systemd_reads_it() {
    for (file, expected) in FILES {
        assert_eq!(
            variables(file).as_deref(),
            *expected,
            "{}",
            file.escape_ascii()
        );
    }
}

/// The one difference between versions. Before 254 the variable is missing.
#[test]
fn a_remark_that_ends_in_a_backslash_ends_with_its_line() {
    assert_eq!(variables(b"# a\\\nA=1\n").as_deref(), Some("A=1"));
}
