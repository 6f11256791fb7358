//! A joining member must not offer a way around the cluster's TLS.

use conformance::cluster::{Bootstrap, Parameters, Plan};
use conformance::server::free_ports;

#[test]
fn a_member_with_a_less_secure_listener_is_refused_until_that_is_corrected() {
    let parameters = Parameters {
        bootstrap: Bootstrap::Auto,
        tls: true,
        ..Parameters::plain(1)
    };
    let mut cluster = Plan::with(parameters).start().unwrap();
    let new = cluster.add_unstarted();
    let both = cluster.initial_cluster();
    cluster[new].set_initial_cluster(&both, "auto");

    let [plain] = free_ports().map(|port| format!("http://127.0.0.1:{port}"));
    let peer = cluster[new].peer_url();
    for (flags, refusal) in [
        (
            format!("--listen-client-urls={plain}"),
            "use https:// in --listen-client-urls",
        ),
        (
            format!("--listen-client-http-urls={plain}"),
            "use https:// in --listen-client-urls",
        ),
        (
            format!("--listen-peer-urls={peer},{plain}"),
            "use https:// in --listen-peer-urls",
        ),
    ] {
        cluster.start_with(new, &[&flags]);
        cluster[new].until_logged(refusal).unwrap();
        cluster.kill(new);
    }
    assert_eq!(cluster.etcdctl(0, "member list").lines().count(), 1);

    cluster.start_again(new).unwrap();
    assert_eq!(cluster.etcdctl(0, "member list").lines().count(), 2);
}
