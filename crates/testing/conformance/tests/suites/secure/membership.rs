//! Members with managed certificates that lose their data, are replaced, or change their address.

use super::*;

fn until_registered(member: &Member, peer: &Member) {
    wait::until(LIMIT, "the registration", || {
        fs::read_to_string(member.path("m/cluster.json"))
            .is_ok_and(|text| text.contains(&peer.peer_url()))
    });
}

/// Starts the member as `etcd.service` does, with the variables of `etcd.conf`.
fn start_as_service(member: &mut Member) {
    let mut command = member.quorate("");
    for line in read(member.path("m/etcd.conf"))
        .lines()
        .filter(|line| line.starts_with("ETCD_"))
    {
        let (name, value) = line.split_once('=').unwrap();
        command.env(name, value.trim_matches('"'));
    }
    member.spawn_command(&mut command).unwrap();
}

#[test]
fn a_founder_without_data_waits_and_rejoins_unless_it_was_removed() {
    let [mut one, mut two, mut three] = cluster("");
    one.ctl("put a b");
    let lost = one.id();
    until_registered(&one, &three);
    [&mut one, &mut two, &mut three]
        .into_iter()
        .for_each(Member::kill);
    one.delete("m/data");
    start_as_service(&mut one);
    one.until_logged("no member of its cluster responds")
        .unwrap();
    assert!(!one.path("m/data/member").exists());
    two.respawn();
    three.restart();
    one.until_healthy();
    assert_eq!(one.ctl("get a"), "a\nb\n");
    assert_ne!(one.id(), lost);

    let removed = three.id();
    three.kill();
    one.ctl("get a");
    one.ctl(&format!("member remove {removed}"));
    three.delete("m/data");
    three.spawn("join");
    three.until_logged("does not list its address").unwrap();
    assert_eq!(one.member_count(), 2);
    assert_has(&three.start("join --set-aside"), "3 voters");
}

#[test]
fn a_sole_member_without_data_does_not_start_empty() {
    let [mut one] = cluster("");
    one.kill();
    // Version 1 of the registration, a corrupt one, and none, as after an earlier release.
    let stored = r#"{"version":1,"member":{"cluster_id":7,"member_id":1,"member_ids":[1],"ancestry":{}},"peer_urls":["PEER"]}"#;
    let stored = stored.replace("PEER", &Member::at(2).peer_url());
    for (registration, message) in [
        (Some(&*stored), "no member of its cluster responds"),
        (Some("{"), "is missing"),
        (None, "is missing"),
    ] {
        one.kill();
        one.delete("m/data");
        match registration {
            Some(text) => one.write("m/cluster.json", text),
            None => fs::remove_file(one.path("m/cluster.json")).unwrap(),
        }
        start_as_service(&mut one);
        one.until_logged(message).unwrap();
        assert!(!one.path("m/data/member").exists());
    }
}

#[test]
fn one_command_replaces_a_lost_machine_and_one_changes_an_address() {
    let [mut one, mut two, mut three] = cluster("");
    one.ctl("put a b");
    let mut four = Member::at(4);
    let join = format!("join {} --replace", one.token());
    four.refuses(&format!("{join} m9"), "no member is named");
    four.refuses(&format!("{join} m3"), "is running");
    three.kill();
    let said = four.start(&format!("{join} m3"));
    assert_has(&said, "Member m3 is ready");
    assert_has(&said, "3 voters");

    let id = two.id();
    two.kill();
    let mut command = two.quorate("join --move --dir m --address 127.0.0.9");
    two.spawn_command(&mut command).unwrap();
    two.ready();
    assert_has(
        &one.ctl("member list"),
        &format!("{id}, started, m2, https://127.0.0.9:"),
    );
    one.until_healthy();
    one.kill();
    wait::until(LIMIT, "a read without the first member", || {
        let mut get = two.quorate("etcdctl get a");
        run(get.env("QUORATE_ETCDCTL_CONF", two.path("m/etcdctl.conf"))).out == "a\nb\n"
    });
}

#[test]
fn a_certificate_without_the_ca_key_adds_no_member() {
    let [one] = cluster("");
    let applicant = crate::auto::applicant(5, &Member::at(2).peer_url(), false);
    let reply = Identity::peer(&one).http(
        one.peer_socket(),
        "POST /members/join",
        "",
        &applicant.to_string(),
    );
    assert_has(&reply.unwrap().body, "needs a join token");
    assert_eq!(one.member_count(), 1);
}

#[test]
fn no_command_on_a_copied_directory_acts_on_the_original() {
    let [one, two] = cluster("");
    fs::create_dir(two.path("copy")).unwrap();
    ok(&mut two.tool("cp", "-a m/etcd.conf m/setup.json m/pki copy"));
    for line in [
        "leave",
        "recover --yes",
        "rejoin --set-aside",
        "join --set-aside",
        "token create",
    ] {
        two.fails(&format!("{line} --dir copy"), "moved or copied");
    }
    two.fails("leave copy/etcd.conf", "moved or copied");
    assert_eq!(one.member_count(), 2);
}

#[test]
fn an_image_from_before_a_rotation_joins_with_the_advised_command() {
    let [one, _two, mut three] = cluster("");
    three.ctl("put a b");
    three.kill();
    ok(&mut three.tool("cp", "-a m image"));
    three.restart();
    one.ok("cert rotate-ca --dir m");
    finish_rotation(&one);

    for is_listed in [true, false] {
        let id = three.id();
        three.kill();
        one.ctl("get a");
        if !is_listed {
            one.ctl(&format!("member remove {id}"));
        }
        three.delete("m");
        ok(&mut three.tool("cp", "-a image m"));

        let flags = "--set-aside --discard-writes --replace m3";
        three.fails("join --set-aside --dir m", flags);
        three.fails("recover --yes --dir m", flags);
        let token = one.token();
        three.fails(
            &format!("join {token} --set-aside --dir m"),
            "add --discard-writes",
        );
        assert_has(&three.start(&format!("join {token} {flags}")), "3 voters");
    }
}

#[test]
fn a_member_without_its_peers_or_its_files_names_the_way_out() {
    let [mut one, mut two] = cluster("");
    one.kill();
    two.kill();
    two.spawn_moved(9);
    two.until_logged("--moved").unwrap();

    one.delete("m/data");
    one.delete("m/pki");
    one.fails("init --dir m", "etcd.conf and run `quorate init`");
    fs::remove_file(one.path("m/etcd.conf")).unwrap();
    assert_has(&one.start("init"), "1 voter");
}
