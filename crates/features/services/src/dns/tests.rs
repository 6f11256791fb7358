use std::collections::BTreeSet;

use hickory_proto::op::{Edns, Query};
use hickory_proto::rr::RecordType::{A, AAAA, ANY, AXFR, CNAME, MX, NS, PTR, SOA, SRV, TXT};

use super::*;
use crate::directory::tests::directory;
use crate::directory::{Api, Gap, Lifetime};
use crate::layout::Span;
use crate::settings::Settings;

const UDP: Via = Via::Udp {
    from: IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
};

const KEYS: &[(&str, &str)] = &[
    (
        "services/web/1",
        r#"{"Addr":"10.0.0.1:80","Tags":["Blue"],"Weight":3}"#,
    ),
    ("/services/Web/2", "[fd00::2]:81"),
    ("services/web/3", r#"{"Failing":{"Addr":"10.0.0.3:80"}}"#),
    ("services/web/4", "no address"),
    ("services/db/1", "db.example.com:5432"),
    ("services/ping/1", "pong.service.quorate:1"),
    ("services/pong/1", "ping.service.quorate:1"),
    ("/skydns/org/example/star/*/1", r#"{"host":"10.1.0.1"}"#),
    ("/skydns/org/example/star/own", r#"{"host":"10.1.0.2"}"#),
    (
        "/skydns/org/example/mixed/1",
        r#"{"host":"10.1.0.3","ttl":7}"#,
    ),
    ("/skydns/org/example/mixed/2", "not JSON"),
    ("/skydns/org/example/a", r#"{"host":"b.example.org"}"#),
    ("/skydns/org/example/b", r#"{"host":"a.example.org"}"#),
    (
        "services/my.shop.cart/1",
        r#"{"Addr":"10.0.1.1:80","Tags":["V1.2"]}"#,
    ),
    ("services/rpc/1", r#"{"Addr":"10.0.1.3:80","Tags":["pay"]}"#),
    ("services/pay.rpc/1", "10.0.1.2:80"),
    ("services/inner/1", "in.example.org:80"),
    ("services/outer/1", "out.example.org:80"),
    (
        "/skydns/org/example/in/1f",
        r#"{"host":"mixed.example.org","text":"owner=x","targetstrip":1}"#,
    ),
    (
        "/skydns/org/example/in/sub/2f",
        r#"{"host":"10.1.0.4","targetstrip":1}"#,
    ),
    (
        "/skydns/org/example/out/1f",
        r#"{"host":"db.example.com","targetstrip":1}"#,
    ),
    (
        "/skydns/org/example/shop/1f",
        r#"{"host":"10.1.0.5","targetstrip":1}"#,
    ),
    (
        "/skydns/org/example/shop/www/1f",
        r#"{"host":"mixed.example.org","text":"owner=x","targetstrip":1}"#,
    ),
    (
        "/skydns/org/example/team/old/1f",
        r#"{"host":"none.example.org","targetstrip":1}"#,
    ),
    ("/skydns/org/example/lost", r#"{"host":"none.example.org"}"#),
    ("/skydns/org/example/top", r#"{"host":"example.org"}"#),
    (
        "/skydns/org/example/srv/1",
        r#"{"host":"mixed.example.org","port":80}"#,
    ),
    (
        "/skydns/org/example/mx/1",
        r#"{"host":"mail.example.com","mail":true}"#,
    ),
    (
        "/skydns/arpa/in-addr/10/1/0/4/1f",
        r#"{"host":"sub.in.example.org","targetstrip":1}"#,
    ),
];

struct Asked {
    responder: Responder,
    directory: Directory,
    now_ms: u64,
}

fn query(name: &str, kind: RecordType, payload: Option<u16>) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.id = 7;
    message.add_query(Query::query(
        Name::from_ascii(format!("{name}.")).expect("a name"),
        kind,
    ));
    if let Some(payload) = payload {
        let mut edns = Edns::new();
        edns.set_max_payload(payload);
        message.set_edns(edns);
    }
    message.to_vec().expect("a query")
}

impl Asked {
    fn new(keys: &[(&str, &str)]) -> Asked {
        let zones = Settings::new(&crate::settings::tests::given())
            .expect("settings")
            .zones;
        Asked {
            responder: Responder::new(zones, 32 << 20),
            directory: directory(keys),
            now_ms: 0,
        }
    }

    fn with_instances(count: u32) -> Asked {
        let mut asked = Asked::new(&[]);
        (0..count).for_each(|number| asked.add(number, Lifetime::Lasting));
        asked
    }

    fn add(&mut self, number: u32, lifetime: Lifetime) {
        let (key, value) = (
            format!("services/web/{number}"),
            format!("10.0.{}.{}:80", number / 256, number % 256),
        );
        self.directory
            .put(Api::V3, key.as_bytes(), value.as_bytes(), lifetime);
    }

    fn bytes(&mut self, query: &[u8], via: Via) -> Vec<u8> {
        let (mut out, now) = (
            Vec::new(),
            Now {
                ms: self.now_ms,
                unix_s: 1,
            },
        );
        self.responder.respond(
            Some(&self.directory),
            (query, via, Some([127, 0, 0, 9].into())),
            now,
            &mut out,
        );
        out
    }

    fn ask(&mut self, name: &str, kind: RecordType, via: Via) -> Message {
        Message::from_vec(&self.bytes(&query(name, kind, None), via)).expect("hickory reads it")
    }
}

#[test]
fn each_form_of_name_has_its_answer() {
    let one = "NoError; 1 3 80 0a000001.addr.quorate.";
    let mut asked = Asked::new(KEYS);
    for (name, kind, expected) in [
        ("WeB.Service.QUORATE", A, "NoError; 10.0.0.1"),
        ("web.service.dc1.quorate", AAAA, "NoError; fd00::2"),
        ("blue.web.service.quorate", SRV, one),
        ("_web._blue.service.quorate", SRV, one),
        ("pay.rpc.service.quorate", A, "NoError; 10.0.1.2"),
        ("_rpc._pay.service.quorate", A, "NoError; 10.0.1.3"),
        ("_web._tcp.service.quorate", A, "NoError; 10.0.0.1"),
        (
            "blue.web.service.quorate",
            TXT,
            "NoError; id=1address=10.0.0.1:80tag=Blue",
        ),
        ("0a000001.addr.quorate", A, "NoError; 10.0.0.1"),
        (
            "1.0.0.10.in-addr.arpa",
            PTR,
            "NoError; web.service.quorate.",
        ),
        ("db.service.quorate", A, "NoError; db.example.com."),
        ("blue.web.service.quorate", AAAA, "NoError; SOA"),
        ("service.quorate", A, "NoError; SOA"),
        ("0a000003.addr.quorate", A, "NXDomain; SOA"),
        ("red.web.service.quorate", A, "NXDomain; SOA"),
        ("web.service.dc2.quorate", A, "NXDomain; SOA"),
        ("example.com", A, "Refused"),
        ("quorate", AXFR, "Refused"),
        ("x.y.star.example.org", A, "NoError; 10.1.0.1"),
        ("own.star.example.org", A, "NoError; 10.1.0.2"),
        ("x.own.star.example.org", A, "NXDomain; SOA"),
        ("mixed.example.org", A, "NoError; 10.1.0.3"),
        ("mixed.example.org", CNAME, "NoError; SOA"),
        ("in.example.org", A, "NoError; mixed.example.org.; 10.1.0.3"),
        ("in.example.org", AAAA, "NoError; mixed.example.org.; SOA"),
        ("in.example.org", CNAME, "NoError; mixed.example.org."),
        ("shop.example.org", A, "NoError; 10.1.0.5"),
        ("team.example.org", CNAME, "NoError; SOA"),
        ("team.example.org", A, "NoError; SOA"),
        ("lost.example.org", A, "NXDomain; none.example.org.; SOA"),
        ("srv.example.org", A, "NoError; 10.1.0.3"),
        ("mx.example.org", A, "NoError; SOA"),
        ("example.org", NS, "NoError; ns.dns.example.org."),
        ("ns.dns.example.org", A, "NoError; 127.0.0.9"),
        ("ns.quorate", A, "NoError; 127.0.0.9"),
        ("4.0.1.10.in-addr.arpa", PTR, "NoError; sub.in.example.org."),
        ("9.10.in-addr.arpa", A, "NXDomain; SOA"),
        ("d.f.ip6.arpa", A, "NoError; SOA"),
        ("_db._tcp.service.quorate", A, "NoError; SOA"),
        ("db.service.quorate", CNAME, "NoError; db.example.com."),
        ("inner.service.quorate", A, "NoError; 10.1.0.3"),
        (
            "outer.service.quorate",
            A,
            "NoError; out.example.org.; db.example.com.",
        ),
        ("my.shop.cart.service.quorate", A, "NoError; 10.0.1.1"),
        ("v1.2.my.shop.cart.service.quorate", A, "NoError; 10.0.1.1"),
        ("3.my.shop.cart.service.quorate", A, "NXDomain; SOA"),
        ("art.service.quorate", A, "NXDomain; SOA"),
        ("_pay.rpc._tcp.service.quorate", A, "NoError; 10.0.1.2"),
    ] {
        let answer = asked.ask(name, kind, UDP);
        let mut parts = vec![format!("{:?}", answer.metadata.response_code)];
        parts.extend(answer.answers.iter().map(|record| record.data.to_string()));
        parts.extend(
            answer
                .authorities
                .iter()
                .map(|record| record.record_type().to_string()),
        );
        assert_eq!(parts.join("; "), expected, "{name} {kind}");
        assert_eq!(answer.queries[0].name.to_ascii(), format!("{name}."));
        assert_eq!(answer.metadata.authoritative, expected != "Refused");
    }
}

#[test]
fn a_host_has_the_addresses_of_its_instances_unless_its_name_is_ambiguous_or_unknown() {
    let mut asked = Asked::new(&[]);
    for (id, (host, address)) in [
        ("a/app", r#""Addr":"10.0.0.1:80""#),
        ("a/app", r#""Addr":"10.0.0.1:81""#),
        ("a/app", r#""Addr":"127.0.0.1:80""#),
        ("a/app", r#""Failing":{"Addr":"[fd00::1]:80"}"#),
        ("a/myapp", r#""Addr":"10.0.0.2:80""#),
        ("-/db.eu.example", r#""Addr":"10.0.0.3:80""#),
        ("a/twin", r#""Addr":"10.0.0.4:80""#),
        ("b/twin", r#""Addr":"10.0.0.5:80""#),
        ("-/moved", r#""Addr":"10.0.0.6:80""#),
        ("a/moved", r#""Addr":"10.0.0.6:81""#),
    ]
    .into_iter()
    .enumerate()
    {
        let key = format!("services/web/{id}");
        let value = format!(r#"{{{address},"Meta":{{"quorate_host":"{host}"}}}}"#);
        let directory = &mut asked.directory;
        directory.put(Api::V3, key.as_bytes(), value.as_bytes(), Lifetime::Lasting);
    }
    let check = |asked: &mut Asked, name: &str, kind, expected: &str| {
        let answer = asked.ask(&format!("{name}.quorate"), kind, UDP);
        let mut parts = vec![format!("{:?}", answer.metadata.response_code)];
        parts.extend(answer.answers.iter().map(|record| record.data.to_string()));
        assert_eq!(parts.join(" "), expected, "{name} {kind}");
    };

    for (name, kind, expected) in [
        ("APP.node", A, "NoError 10.0.0.1"),
        ("app.node.dc1", AAAA, "NoError fd00::1"),
        ("app.node", SRV, "NoError"),
        ("db.eu.example.node", A, "NoError 10.0.0.3"),
        ("eu.example.node", A, "NoError"),
        ("node", A, "NoError"),
        ("pp.node", A, "NXDomain"),
        ("db.node", A, "NXDomain"),
        ("twin.node", A, "ServFail"),
        ("moved.node", A, "NoError 10.0.0.6"),
    ] {
        check(&mut asked, name, kind, expected);
    }

    let gap = Gap {
        why: crate::directory::Unknown::Denied,
        api: Api::V3,
        span: Span::below(b"services/secret/"),
    };
    asked.directory.set_gaps(|_| true, vec![gap]);
    check(&mut asked, "db.node", A, "ServFail");
    check(&mut asked, "app.node", A, "NoError 10.0.0.1");
}

#[test]
fn a_name_and_its_ancestors_exist_for_every_type_and_a_cname_stands_alone() {
    let mut asked = Asked::new(KEYS);
    for leaf in [
        "v1.2.my.shop.cart.service.dc1.quorate",
        "_my.shop.cart._tcp.service.quorate",
        "_my.shop.cart._tcp.quorate",
        "_db._tcp.service.quorate",
        "inner.service.quorate",
        "2f.sub.in.example.org",
        "x.y.star.example.org",
        "1.srv.example.org",
        "1.mx.example.org",
        "out.example.org",
        "top.example.org",
        "ns.dns.example.org",
        "1.0.0.10.in-addr.arpa",
        "4.0.1.10.in-addr.arpa",
    ] {
        let ancestors = std::iter::successors(Some(leaf), |name| Some(name.split_once('.')?.1));
        for name in ancestors.take_while(|name| !["org", "in-addr.arpa"].contains(name)) {
            let is_alias = [A, AAAA, ANY, CNAME, MX, NS, PTR, SOA, SRV, TXT].map(|kind| {
                let answer = asked.ask(name, kind, Via::Tcp);
                assert_eq!(
                    answer.metadata.response_code,
                    ResponseCode::NoError,
                    "{name} {kind}"
                );
                let own = answer
                    .answers
                    .iter()
                    .filter(|record| record.name == answer.queries[0].name);
                let kinds: Vec<_> = own.map(|record| record.record_type()).collect();
                assert!(kinds == [CNAME] || !kinds.contains(&CNAME), "{name} {kind}");
                kinds == [CNAME]
            });
            assert_eq!(is_alias, [is_alias[0]; 10], "{name}");
        }
    }
}

#[test]
fn host_names_in_other_zones_are_looked_up_again_after_their_ttl() {
    let mut asked = Asked::new(KEYS);
    assert_eq!(asked.ask("out.example.org", A, UDP).answers[0].ttl, 0);
    asked
        .responder
        .zones
        .recursors
        .push(([127, 0, 0, 1], 53).into());
    let question = ("db.example.com".to_owned(), A);
    let found = external::Addresses {
        ips: vec![[10, 2, 0, 1].into()],
        ttl_s: 20,
    };
    asked
        .responder
        .external
        .insert(question.clone(), Some(found), 0);
    asked.now_ms = 17_000;
    for (name, expected) in [
        ("db.service.quorate", &[(A, 3)][..]),
        ("out.example.org", &[(CNAME, 300), (A, 3)]),
    ] {
        let answers = asked.ask(name, A, UDP).answers;
        let records: Vec<_> = answers
            .iter()
            .map(|record| (record.record_type(), record.ttl))
            .collect();
        assert_eq!(records, expected);
    }
    asked.now_ms = 20_000;
    for missing in [vec![question.clone()], Vec::new()] {
        let answer = asked.ask("out.example.org", A, UDP);
        assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
        assert_eq!(asked.responder.missing, missing);
        asked
            .responder
            .external
            .insert(question.clone(), None, 20_000);
    }
    let answer = asked.ask("db.example.com", A, UDP);
    assert_eq!(answer.metadata.response_code, ResponseCode::Refused);
}

#[test]
fn the_do_and_cd_bits_are_copied() {
    for (dnssec_ok, checking_disabled) in [(true, false), (false, true)] {
        let mut message = Message::from_vec(&query("quorate", NS, Some(512))).expect("a query");
        message.metadata.checking_disabled = checking_disabled;
        message
            .edns
            .as_mut()
            .expect("EDNS")
            .set_dnssec_ok(dnssec_ok);
        let bytes = Asked::new(&[]).bytes(&message.to_vec().expect("a query"), UDP);
        let answer = Message::from_vec(&bytes).expect("a response");
        assert_eq!(answer.metadata.checking_disabled, checking_disabled);
        assert_eq!(answer.edns.expect("EDNS").flags().dnssec_ok, dnssec_ok);
    }
}

#[test]
fn a_loop_of_cnames_is_left_out_and_named() {
    let mut asked = Asked::new(KEYS);
    for name in ["ping.service.quorate", "a.example.org"] {
        assert_eq!(asked.ask(name, A, UDP).answers, []);
        assert!(asked.responder.note.take().expect(name).contains("loop"));
    }
}

#[test]
fn large_answers_rotate_are_cut_over_udp_and_whole_over_tcp() {
    let (mut asked, name) = (Asked::with_instances(100), "web.service.quorate");
    let firsts = (0..100).map(|_| asked.ask(name, A, UDP).answers[0].data.to_string());
    assert_eq!(firsts.collect::<BTreeSet<_>>().len(), 100);
    for (payload, most) in [(None, 512), (Some(4096), 1232)] {
        let bytes = asked.bytes(&query(name, A, payload), UDP);
        assert!((most - 16..=most).contains(&bytes.len()), "{}", bytes.len());
        assert!(Message::from_vec(&bytes).expect("read").metadata.truncation);
    }
    asked.add(100, Lifetime::Lasting);
    let whole = asked.ask(name, SRV, Via::Tcp);
    assert_eq!((whole.answers.len(), whole.additionals.len()), (101, 101));
    assert_eq!(asked.ask(name, A, Via::Tcp).answers.len(), 101);
    assert_eq!(asked.ask(name, ANY, UDP).answers.len(), 1);
}

#[test]
fn ten_thousand_instances_fill_a_message_and_the_log_says_so() {
    let mut asked = Asked::with_instances(10_000);
    assert_eq!(
        asked.ask("web.service.quorate", A, Via::Tcp).answers.len(),
        4_093
    );
    assert!(
        asked
            .responder
            .note
            .take()
            .expect("a note")
            .contains("4093 of 10000")
    );
    let kept = || unreachable!("the answer is kept");
    asked
        .responder
        .answer_cache
        .answer(&asked.directory, "web.service.quorate", A, 0, kept);
}

#[test]
fn no_ttl_outlasts_the_known_end_of_a_key() {
    let mut asked = Asked::with_instances(1);
    asked.add(1, Lifetime::Until { ms: 10_000 });
    // After its end, the key must have been refreshed.
    for (now_ms, ttl) in [(1_000, 5), (7_500, 2), (9_999, 0), (20_000, 5)] {
        asked.now_ms = now_ms;
        let answers = asked.ask("web.service.quorate", A, UDP).answers;
        let ttls: Vec<_> = answers.iter().map(|record| record.ttl).collect();
        assert_eq!(ttls, [ttl, ttl]);
    }
}

#[test]
fn a_skydns_record_with_a_lease_has_at_most_the_ttl_of_services() {
    let mut asked = Asked::new(&[]);
    for (lifetime, ttl) in [(Lifetime::Lasting, 300), (Lifetime::Lease(7), 5)] {
        let (key, value) = (b"/skydns/org/example/a", br#"{"host":"10.0.0.1"}"#);
        asked.directory.put(Api::V3, key, value, lifetime);
        assert_eq!(asked.ask("a.example.org", A, UDP).answers[0].ttl, ttl);
    }
}

#[test]
fn a_flood_from_a_public_address_is_not_amplified() {
    let (mut asked, query) = (
        Asked::with_instances(100),
        query("web.service.quorate", A, Some(4096)),
    );
    let via = Via::Udp {
        from: [192, 0, 2, 1].into(),
    };
    let sent: usize = (0..1_000).map(|_| asked.bytes(&query, via).len()).sum();
    assert!(sent <= 1_000 * query.len() + (16 << 10), "{sent}");
    asked.now_ms = 1_000;
    assert!(asked.bytes(&query, via).len() > 1_000);
}

#[test]
fn changed_queries_get_a_valid_answer_or_none() {
    let questions = [
        ("_web._tcp.service.quorate", SRV),
        ("*.example.org", A),
        ("1.0.0.10.in-addr.arpa", PTR),
    ];
    let samples = questions.map(|(name, kind)| query(name, kind, Some(1232)));
    let mut asked = Asked::new(KEYS);
    fuzz::target(
        "dns-query",
        &samples.each_ref().map(Vec::as_slice),
        |query| {
            let out = asked.bytes(query, UDP);
            if !out.is_empty() {
                let answer = Message::from_vec(&out).expect("hickory reads it");
                assert!(answer.metadata.authoritative || out.len() <= query.len());
                assert!(asked.bytes(&out, UDP).is_empty(), "an answer gets none");
            }
        },
    );
}

#[test]
fn a_name_that_may_be_hidden_fails_and_a_readable_one_is_answered() {
    use ResponseCode::{NXDomain, NoError, ServFail};
    let mut asked = Asked::new(&[
        (
            "services/web/1",
            r#"{"Addr":"10.0.0.1:80","Tags":["blue"]}"#,
        ),
        ("services/a.b/1", "10.0.0.2:80"),
        ("services/alias/1", "db.service.quorate:80"),
    ]);
    let wanted = ["services/", "/skydns/"].map(|start| Span::below(start.as_bytes()));
    let readable = ["web", "a.b", "alias", "idle"]
        .map(|name| Span::below(format!("services/{name}/").as_bytes()));
    asked
        .directory
        .set_gaps(|_| true, Gap::denied(&wanted, &readable));

    for (name, kind, code) in [
        ("web.service.quorate", A, NoError),
        ("web.service.quorate", AAAA, NoError),
        ("blue.web.service.quorate", SRV, NoError),
        ("b.service.quorate", A, NoError),
        ("_tcp.service.quorate", A, NoError),
        ("idle.service.quorate", A, NXDomain),
        ("_web._red.service.quorate", SRV, NXDomain),
        ("web.quorate", A, NXDomain),
        ("db.service.quorate", A, ServFail),
        ("db.service.quorate", ANY, ServFail),
        ("_db._tcp.service.quorate", SRV, ServFail),
        ("alias.service.quorate", A, ServFail),
        ("0a000009.addr.quorate", A, ServFail),
        ("www.example.org", A, ServFail),
    ] {
        assert_eq!(
            asked.ask(name, kind, UDP).metadata.response_code,
            code,
            "{name} {kind}"
        );
    }
}

#[test]
fn a_cached_answer_for_a_tag_yields_to_a_new_service_of_that_name() {
    let mut asked = Asked::new(&[]);
    let put = |asked: &mut Asked, key: &str, value: &str| {
        (asked.directory).put(Api::V3, key.as_bytes(), value.as_bytes(), Lifetime::Lasting);
        let response = asked.ask("pay.rpc.service.quorate", A, Via::Tcp);
        response.answers.len()
    };
    for number in 1..=20 {
        let value = format!(r#"{{"Addr":"10.0.0.{number}:80","Tags":["pay"]}}"#);
        assert_eq!(
            put(&mut asked, &format!("services/rpc/{number}"), &value),
            number
        );
    }
    assert_eq!(put(&mut asked, "services/pay.rpc/1", "10.0.1.1:80"), 1);
    let failing = r#"{"Failing":{"Addr":"10.0.1.1:80"}}"#;
    assert_eq!(put(&mut asked, "services/pay.rpc/1", failing), 0);
}
