//! The manual's site in a real browser. `QUORATE_SHOTS` names a directory for screenshots.

use conformance::need;
use conformance::process::ok;
use conformance::programs::{peer, peers_folder, repository};
use std::process::Command;

const SUITE: &str = "site";

#[test]
fn the_site_is_searched_and_navigated_at_desktop_and_phone_widths() {
    need!(SUITE, peer("site", "mdbook"));
    let browser = need!(SUITE, peer("chromium", "bin/chromium"));
    let tools = need!(SUITE, peer("console", "package.json"));
    let target = tempfile::tempdir().expect("a directory");
    ok(Command::new(repository().join("scripts/build-site.sh"))
        .env("CARGO_TARGET_DIR", target.path())
        .env("QUORATE_PEERS", peers_folder()));
    ok(Command::new("node")
        .arg(repository().join("site/site.test.mjs"))
        .env("CHROMIUM", browser.path)
        .env("TOOLS", tools.path)
        .env("SITE", target.path().join("site")));
}
