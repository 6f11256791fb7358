//! The calls of `quoratepb.Fleet`: what they reveal to a host, and the turns of loads.

use conformance::grpc::{self, Call, Grpc};
use conformance::identity::Identity;
use proto::methods::Method;
use proto::quoratepb::{
    Instance, LoadTurnRequest, LoadTurnResponse, StrandedRequest, StrandedResponse,
};

use super::access::enroll;
use super::*;

#[test]
fn a_host_learns_only_of_services_that_it_may_look_up_whether_an_instance_is_stranded() {
    let [one] = cluster("");
    let mut host = Host::join(11, &agent_token(&one, "db"));
    let start = |host: &mut Host| {
        host.restart("");
        until_listed(&one, "app11", "state", "alive");
    };
    for name in ["db", "secret"] {
        let text = format!("name: {name}\nid: a\nport: 80\nttl: 3s\n");
        host.home.write(&format!("a/services.d/{name}.yaml"), text);
    }
    until_listed(&one, "app11", "instance_count", 2);

    let token = agent_token(&one, "web --lookup db");
    let reader = enroll(&one, &token, "reader").expect("it enrolls");
    let ask = |count: usize| {
        let all = [("db", "a@10.0.0.1:80"), ("db", "removed"), ("secret", "a")];
        let instances = all
            .iter()
            .cycle()
            .take(count)
            .map(|(service, id)| Instance {
                service: service.to_string(),
                id: id.to_string(),
                host: "db/app11".to_owned(),
            });
        let request = StrandedRequest {
            instances: instances.collect(),
        };
        grpc::block_on(async {
            let client = reader.connect(one.socket()).await.expect("a connection");
            let response = client.call(Method::Stranded.info().path, &request).await;
            response.map(|it: StrandedResponse| it.is_stranded).ok()
        })
    };
    let is_stranded = || {
        let answers = ask(3).expect("a response");
        assert_eq!(answers[1..], [false, false]);
        answers[0]
    };
    assert!(!is_stranded());
    assert_eq!(ask(65), None);

    host.terminate();
    wait::until(LIMIT, "the expiry", || {
        one.ctl("get services/db/a").is_empty()
    });
    assert!(!is_stranded());

    start(&mut host);
    host.stop();
    wait::until(LIMIT, "the failure", is_stranded);
    one.ok("host drain app11 --dir m");
    assert!(!is_stranded());
    one.ok("host undrain app11 --dir m");
    assert!(is_stranded());
    // Agents may still serve the instance, so it can be drained without its key.
    let mut drain = one.quorate("service drain DB a --reason stranded");
    ok(drain.env("QUORATE_ETCDCTL_CONF", one.path("m/etcdctl.conf")));
    assert!(one.ctl("get services/db/a@drained").contains("stranded"));
    one.ok("host forget app11 --dir m");
    assert!(!is_stranded());
}

async fn ask_for_turn(client: &Grpc) -> Call {
    let mut call = (client.open(Method::LoadTurn.info().path).await).expect("a stream");
    call.send(&LoadTurnRequest {}).await.expect("sent");
    call
}

#[test]
fn eight_hosts_load_at_once_and_a_silent_one_loses_its_turn() {
    let [one] = cluster("");
    let token = agent_token(&one, "apps");
    let hosts = (0..9).map(|number| enroll(&one, &token, &format!("h{number}")));
    let hosts: Vec<Identity> = hosts.map(|host| host.expect("it enrolls")).collect();
    grpc::block_on(async {
        let mut clients = Vec::new();
        for host in &hosts {
            clients.push(host.connect(one.socket()).await.expect("a connection"));
        }
        let began = std::time::Instant::now();
        let mut turns = Vec::new();
        for client in &clients {
            let mut call = ask_for_turn(client).await;
            let granted = call.next::<LoadTurnResponse>().await.expect("a turn");
            assert!(granted.is_some());
            turns.push(call);
        }
        assert!(began.elapsed() >= Duration::from_secs(2));
        assert_eq!(turns[0].next::<LoadTurnResponse>().await.ok(), Some(None));

        // Under load, the first turn may have lapsed before the second request.
        let mut held = Vec::new();
        let refusal = loop {
            assert!(began.elapsed() < LIMIT, "a host gets any number of turns");
            let mut call = ask_for_turn(&clients[8]).await;
            match call.next::<LoadTurnResponse>().await {
                Ok(_) => held.push(call),
                Err(why) => break why,
            }
        };
        assert_eq!(refusal.code(), 8);
    });
}
