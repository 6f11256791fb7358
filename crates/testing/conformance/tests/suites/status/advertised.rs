//! `status` tries every advertised client URL, also of a member that has responded at another.

use std::net::TcpListener;

use super::*;

const UNREACHABLE: &[&str] = &["client-url-unreachable"];

fn advertising(ours: &Program, urls: &str) -> Server {
    let flag = format!("--advertise-client-urls={urls}");
    Launch::new(ours).flags([flag]).start()
}

#[test]
fn each_unusable_url_of_a_named_member_is_reported() {
    let ours = &programs::quorate().unwrap();
    let other = Server::start(ours);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let [closed, closed_tls] = free_ports();
    let urls = [
        (format!("http://127.0.0.1:{closed}"), "dial tcp"),
        (format!("https://127.0.0.1:{closed_tls}"), "dial tcp"),
        (format!("http://{}", silent.local_addr().unwrap()), "timed"),
        (format!("http://{}", other.address()), "served by member"),
    ];
    let list = Vec::from_iter(urls.iter().map(|(url, _)| url.as_str()));
    let server = advertising(ours, &list.join(","));

    let report = expect(ours, &server.address(), 0, UNREACHABLE);
    let advice = report["findings"][0]["advice"].to_string();
    assert!(advice.contains("--advertise-client-urls"), "{advice}");
    let error = report["members"][0]["error"].to_string();
    for (url, cause) in urls {
        assert!(error.contains(&format!("{url}: {cause}")), "{error}");
    }
}

#[test]
fn a_second_url_is_reported_but_a_shared_or_secured_one_is_not() {
    let ours = &programs::quorate().unwrap();
    let mut cluster = start(&[ours; 3]);
    let first = cluster.address(0).to_string();
    let mut advertise = |further: &str| {
        let flag = format!(
            "--advertise-client-urls={},{further}",
            cluster[1].client_url()
        );
        cluster.stop(1).unwrap();
        cluster.start_with(1, &[&flag]);
        cluster.wait_ready(1).unwrap();
    };

    let [closed] = free_ports();
    advertise(&format!("http://127.0.0.1:{closed}"));
    expect(ours, &first, 0, UNREACHABLE);

    // The first is shared, like a load balancer. `status` has no certificates for the second.
    let secured = TcpListener::bind("127.0.0.1:0").unwrap();
    let secured_at = secured.local_addr().unwrap();
    advertise(&format!("http://{first},https://{secured_at}"));
    expect(ours, &first, 0, &[]);
}
