//! Object Lock, a legal hold and a policy that denies deletions, in SeaweedFS.

use super::*;

/// Sends a request for the bucket `locked` as its administrator, and returns the response body.
fn admin(repo: &Repository, weed: &SeaweedFs, method: &str, path: &str, body: &str) -> String {
    let output = Command::new("curl")
        .args([
            "-sS",
            "--fail-with-body",
            "-m60",
            "--noproxy",
            "*",
            "--cacert",
            &repo.path("ca.pem"),
        ])
        .args([
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            &format!("admin:{SECRET}"),
        ])
        .args([
            "-Hx-amz-content-sha256: UNSIGNED-PAYLOAD",
            "-Hx-amz-bucket-object-lock-enabled: true",
        ])
        .args(["-HContent-Type: application/xml", "-X", method, "-d", body])
        .arg(format!("https://{}/locked{path}", weed.s3()))
        .output();
    ok(output.expect("curl starts").into())
}

#[test]
fn a_locked_bucket_is_restorable_whether_or_not_members_may_delete() {
    need!("curl", Command::new("curl").arg("--version").output());
    let (weed, mut repo) = start(&need!("SeaweedFS", programs::peer("seaweedfs", "weed")));
    repo.url = "s3://locked/prod".to_owned();
    let admin = |method, path: &str, body: &str| admin(&repo, &weed, method, path, body);
    admin("PUT", "", "");
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
        <Mode>COMPLIANCE</Mode><Days>35</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    admin("PUT", "?object-lock=", lock);
    admin("PUT", "/prod/Icon%0D", "foreign");
    let policy = serde_json::json!({ "Version": "2012-10-17", "Statement": [{
        "Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::locked/*",
    }] });
    admin("PUT", "?policy=", &policy.to_string());

    let flags = [
        "--backup-interval=1s",
        "--backup-keep-log=0s",
        "--backup-keep-daily=0",
        "--backup-keep-weekly=0",
    ];
    let mut server = repo.launch().flags(flags).start();
    wait::until(LIMIT, "three full backups", || {
        put(&repo, &server, "a", "1");
        metric(server.socket(), "quorate_backup_bases_total") >= 3
    });
    // A new leader applies the retention at once.
    server.stop(Signal::TERM).expect("it stops");
    server.start_again().expect("it starts");
    until_logged(&server, "AccessDenied");
    put(&repo, &server, "b", "2");
    server.stop(Signal::TERM).expect("it stops");
    assert_eq!(repo.restored_keys(&[]), "a 1 b 2");

    let versions = admin("GET", "?versions=", "");
    assert!(!versions.contains("<DeleteMarker>"), "{versions}");
    let oldest = versions
        .split(['<', '>'])
        .find(|text| text.contains("/base-"))
        .expect("a full backup");
    admin(
        "PUT",
        &format!("/{oldest}?legal-hold="),
        "<LegalHold><Status>ON</Status></LegalHold>",
    );
    admin("DELETE", "?policy=", "");
    server.start_again().expect("it starts");
    wait::until(LIMIT, "delete markers", || {
        admin("GET", "?versions=", "").contains("<DeleteMarker>")
    });
    put(&repo, &server, "c", "3");
    server.stop(Signal::TERM).expect("it stops");
    assert_eq!(repo.restored_keys(&[]), "a 1 b 2 c 3");
}
