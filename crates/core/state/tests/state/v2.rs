//! Random requests of the v2 API against a simple model, while the member restarts, and its data
//! travels to other members in both forms.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::common::{self, Member, bytes};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{AuthRoleAddRequest, InternalRaftRequest, Request, V2RenumberRequest};
use proto::raftpb::{ConfChangeType, EntryType, Snapshot};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use state::v2::{self, Event, View};
use state::{Fact, Importer, Params, Response, State, digest, membership};
use storage::disk::MemDisk;
use storage::segments::SegmentsOptions;

const SECOND: i64 = 1_000_000_000;
/// Requests of one run.
const REQUESTS: u64 = 3_000;

/// Path → value (`None`: directory), expiration, created, modified.
type Nodes = BTreeMap<String, (Option<String>, i64, u64, u64)>;

/// The same store, with strings and walks over everything.
#[derive(Default)]
struct Model {
    nodes: Nodes,
    index: u64,
    /// `action path index` of every event.
    events: Vec<String>,
}

/// Error code and cause.
type Refusal = (u16, String);

impl Model {
    fn run(&mut self, request: &Request) -> Result<(), Refusal> {
        let path = text(request.path());
        let value = text(request.val());
        let has_condition = request.prev_index() > 0 || !request.prev_value().is_empty();
        match (request.method(), request.prev_exist) {
            ("SYNC", _) => self.expire(request.time()),
            ("POST", _) => {
                let path = format!("{path}/{:020}", self.index + 1);
                self.make("create", &path, request, value, false)?;
            }
            ("DELETE", _) if has_condition => {
                self.compare(&path, request)?;
                self.remove("compareAndDelete", &path);
            }
            ("DELETE", _) => {
                let is_dir = self.find(&path)?.0.is_none();
                if is_dir && !request.dir() && !request.recursive() {
                    return Err((102, path));
                }
                if is_dir && !request.recursive() && self.below(&path).next().is_some() {
                    return Err((108, path));
                }
                self.remove("delete", &path);
            }
            (_, Some(false)) => self.make("create", &path, request, value, false)?,
            (_, None) if !has_condition => {
                let value = if request.refresh() {
                    self.find(&path)?.0.clone().unwrap_or_default()
                } else {
                    value
                };
                self.make("set", &path, request, value, true)?;
            }
            _ => {
                let action = if has_condition {
                    self.compare(&path, request)?;
                    "compareAndSwap"
                } else {
                    "update"
                };
                let (old, _, created, modified) = self.find(&path)?.clone();
                if old.is_none() && !value.is_empty() {
                    return Err((102, path));
                }
                let new = old.clone().map(|old| match request.refresh() {
                    true => old,
                    false => value,
                });
                self.tell(action, &path);
                let modified = old.map_or(modified, |_| self.index);
                let node = (new, request.expiration(), created, modified);
                self.nodes.insert(path, node);
            }
        }
        Ok(())
    }

    fn find(&self, path: &str) -> Result<&(Option<String>, i64, u64, u64), Refusal> {
        for (at, _) in path.match_indices('/').filter(|(at, _)| *at > 2) {
            match self.nodes.get(&path[..at]) {
                None => return Err((100, path[..at].to_owned())),
                Some((Some(_), ..)) => return Err((104, path[..at].to_owned())),
                Some(_) => {}
            }
        }
        self.nodes.get(path).ok_or((100, path.to_owned()))
    }

    fn compare(&self, path: &str, request: &Request) -> Result<(), Refusal> {
        let (value, _, _, modified) = self.find(path)?;
        let Some(value) = value else {
            return Err((102, path.to_owned()));
        };
        let (index, prev) = (request.prev_index(), text(request.prev_value()));
        let mut causes = Vec::new();
        if !prev.is_empty() && prev != *value {
            causes.push(format!("[{prev} != {value}]"));
        }
        if index > 0 && index != *modified {
            causes.push(format!("[{index} != {modified}]"));
        }
        if causes.is_empty() {
            Ok(())
        } else {
            Err((101, causes.join(" ")))
        }
    }

    fn make(
        &mut self,
        action: &str,
        path: &str,
        request: &Request,
        value: String,
        may_replace: bool,
    ) -> Result<(), Refusal> {
        match self.find(path) {
            Err((104, file)) => return Err((104, file)),
            Ok(_) if !may_replace => return Err((105, path.to_owned())),
            Ok((None, ..)) => return Err((102, path.to_owned())),
            _ => {}
        }
        self.tell(action, path);
        for (at, _) in path.match_indices('/').filter(|(at, _)| *at > 2) {
            let dir = (None, 0, self.index, self.index);
            self.nodes.entry(path[..at].to_owned()).or_insert(dir);
        }
        let value = (!request.dir()).then_some(value);
        let node = (value, request.expiration(), self.index, self.index);
        self.nodes.insert(path.to_owned(), node);
        Ok(())
    }

    fn below(&self, dir: &str) -> impl Iterator<Item = String> {
        let dir = format!("{dir}/");
        self.nodes
            .keys()
            .filter(move |path| path.starts_with(&dir))
            .cloned()
    }

    fn remove(&mut self, action: &str, path: &str) {
        self.tell(action, path);
        for path in self.below(path).collect::<Vec<_>>() {
            self.nodes.remove(&path);
        }
        self.nodes.remove(path);
    }

    fn expire(&mut self, now: i64) {
        let due = |(_, node): &(&String, &(_, i64, _, _))| node.1 != 0 && node.1 <= now;
        while let Some((path, _)) = self
            .nodes
            .iter()
            .filter(due)
            .min_by_key(|(path, node)| (node.1, (*path).clone()))
        {
            let path = path.clone();
            self.remove("expire", &path);
        }
    }

    fn tell(&mut self, action: &str, path: &str) {
        self.index += 1;
        self.events.push(format!("{action} {path} {}", self.index));
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("the tests use text")
}

/// Few names, so that requests meet. Some sort between a directory and its children.
fn draw_path(dice: &mut ChaCha8Rng) -> String {
    let names = ["a", "b", "a-", "a0", "_h"];
    let depth = 1 + dice.next_u32() % 3;
    let names = (0..depth).map(|_| names[dice.next_u32() as usize % names.len()]);
    format!("/1/{}", names.collect::<Vec<_>>().join("/"))
}

fn draw(dice: &mut ChaCha8Rng, now: i64, index: u64) -> Request {
    let mut chance = |one_in: u32| dice.next_u32().is_multiple_of(one_in);
    let mut request = Request {
        dir: Some(chance(6)),
        recursive: Some(chance(3)),
        time: Some(now),
        prev_exist: chance(4).then(|| chance(2)),
        ..Request::default()
    };
    if chance(4) {
        let ttl_s = if chance(3) { 1 } else { 20 };
        request.expiration = Some(now + ttl_s * SECOND);
        request.refresh = chance(3).then_some(true);
    }
    if chance(5) {
        request.prev_value = Some(bytes("1"));
    }
    if chance(8) {
        request.prev_index = Some(index);
    }
    if !request.dir() && !chance(8) {
        request.val = Some(bytes(if chance(2) { "1" } else { "2" }));
    }
    let method = ["PUT", "PUT", "PUT", "PUT", "DELETE", "POST", "SYNC"];
    request.method = Some(method[dice.next_u32() as usize % method.len()].to_owned());
    request.path = Some(draw_path(dice).into());
    request
}

/// Every node below `/1`, hidden ones too.
fn nodes(view: &View) -> Nodes {
    let mut nodes = Nodes::new();
    let mut dirs = vec![b"/1".to_vec()];
    while let Some(dir) = dirs.pop() {
        let listing = view.get(&dir, false).expect("a directory");
        let hidden = [&dir[..], b"/_h"].concat();
        let hidden = view.get(&hidden, false).ok().map(|event| event.node);
        let listed = listing.below.into_iter().map(|(_, node)| node);
        for node in listed.chain(hidden) {
            if node.is_dir {
                dirs.push(node.key.clone());
            }
            let value = node.value.as_deref().map(text);
            let expiration = node.expiration_ns.unwrap_or(0);
            let stored = (value, expiration, node.created, node.modified);
            nodes.insert(text(&node.key), stored);
        }
    }
    nodes
}

fn describe(event: &Event) -> String {
    let path = text(&event.node.key);
    format!("{} {path} {}", event.action.name(), event.node.modified)
}

/// Checks that a view agrees with the model.
#[track_caller]
fn compare(view: &View, model: &Model) {
    assert_eq!(view.index(), model.index);
    assert_eq!(nodes(view), model.nodes);
    let expected = model.nodes.values().filter(|node| node.1 != 0).count();
    assert_eq!(view.expiring(), expected as u64);
    let events: Vec<String> = view.events().iter().map(|event| describe(event)).collect();
    let from = model.events.len().saturating_sub(1_000);
    assert_eq!(events, model.events[from..]);
}

/// The state as another member receives it: by its rows, or as an etcd does, by the document that
/// comes with the file.
fn received(state: &State, as_etcd: bool) -> State {
    let params = Params {
        quota_bytes: None,
        ..Params::default()
    };
    let disk = Arc::new(MemDisk::new());
    let options = SegmentsOptions::default();
    let mut importer = Importer::new(params, disk, "copy", options).expect("an empty disk");
    let view = state.view();
    let mut take = |bucket: &'static str, key: &[u8], value: &[u8]| {
        let value = Bytes::copy_from_slice(value);
        importer.row(bucket, key, value).expect("our own rows");
        ControlFlow::Continue(())
    };
    if as_etcd {
        view.rows(&mut take).expect("sound data");
    } else {
        view.all_rows(&mut take).expect("sound data");
    }
    let empty = View::default();
    let v2 = if as_etcd { view.v2() } else { &empty };
    let document = membership::v2_store(view.members(), None, v2);
    let announced = Snapshot {
        data: Some(document.into()),
        metadata: None,
    };
    importer.complete(&announced).expect("our own document");
    importer.finish().expect("our own rows").0
}

#[test]
fn the_store_does_what_the_model_does_through_restarts_and_snapshots() {
    for seed in 0..4 {
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        let (mut member, mut model) = (Member::new(), Model::default());
        let mut now = 1_700_000_000 * SECOND;
        let mut refused = 0;
        for count in 0..REQUESTS {
            now += i64::from(dice.next_u32() % 300) * SECOND / 1_000;
            let request = draw(&mut dice, now, model.index);
            let applied = match count % 2 {
                0 => member.request(&v2::propose(request.clone())),
                _ => member.entry(EntryType::EntryNormal, request.encode_to_vec().into()),
            };
            let events = model.events.len();
            let expected = model.run(&request);
            let found = match applied.outcome {
                Ok(Response::None) => Ok(()),
                Ok(Response::V2(Ok(event))) => {
                    assert_eq!(Some(&describe(&event)), model.events.last());
                    Ok(())
                }
                Ok(Response::V2(Err(error))) => {
                    refused += 1;
                    Err((error.code.number, text(&error.cause)))
                }
                other => panic!("{other:?}"),
            };
            assert_eq!(found, expected, "seed {seed}, request {count}: {request:?}");
            let changes: Vec<String> = applied.v2.iter().map(|c| describe(&c.event)).collect();
            assert_eq!(changes, model.events[events..]);
            match count % 100 {
                17 => member.checkpoint(),
                59 => member.restart(),
                80 => member.state = received(&member.state, count % 200 == 80),
                99 => compare(member.state.view().v2(), &model),
                _ => {}
            }
            if count % 100 == 80 {
                compare(member.state.view().v2(), &model);
                member.restart();
            }
        }
        assert!((REQUESTS / 10..REQUESTS * 9 / 10).contains(&refused));
    }
}

/// The document is from a member of etcd 3.4.23, whose `GET /v2/keys/?recursive=true` gave this.
#[test]
fn a_document_of_etcd_is_understood_and_written_again() {
    let document = include_str!("golden/etcd-3.4.23-v2.json");
    let expected = concat!(
        r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":"2","modifiedIndex":"#,
        r#"5,"createdIndex":4},{"key":"/dir","dir":true,"nodes":[{"key":"/dir/b","value":"\u003"#,
        r#"cä\u003e \"q\"","expiration":"2058-08-26T19:36:01.578800584Z","ttl":999999998,"modif"#,
        r#"iedIndex":7,"createdIndex":6}],"modifiedIndex":6,"createdIndex":6},{"key":"/emptydir"#,
        r#"","dir":true,"expiration":"2058-08-26T19:36:02.907399243Z","ttl":999999999,"modified"#,
        r#"Index":14,"createdIndex":14},{"key":"/queue","dir":true,"nodes":[{"key":"/queue/0000"#,
        r#"0000000000000009","value":"first","modifiedIndex":9,"createdIndex":9}],"modifiedInde"#,
        r#"x":9,"createdIndex":9}]}}"#
    );
    let disk = Arc::new(MemDisk::new());
    let options = SegmentsOptions::default();
    let mut importer =
        Importer::new(Params::default(), disk, "copy", options).expect("an empty disk");
    let announced = Snapshot {
        data: Some(bytes(document)),
        metadata: None,
    };
    importer.complete(&announced).expect("etcd's document");
    let (state, _) = importer.finish().expect("etcd's document");
    let view = state.view();
    let event = view.v2().get(b"/1", true).expect("it exists");
    let mut body = Vec::new();
    // Half a second before the TTLs above were that long.
    let now =
        event.below[2].1.expiration_ns.expect("it has a TTL") - 999_999_997 * SECOND - SECOND / 2;
    v2::write_event(&mut body, &event, b"/1", now, true);
    assert_eq!(text(&body), expected);
    let missed = view.v2().scan(b"/1/gone/deep/er", false, 11);
    let missed = missed.expect("it is kept").map(|event| describe(&event));
    assert_eq!(missed.as_deref(), Some("delete /1/gone 11"));

    let written = membership::v2_store(view.members(), Some("3.4.0"), view.v2());
    let [theirs, ours] = [document.as_bytes(), &written].map(|document| {
        let mut value: serde_json::Value = serde_json::from_slice(document).expect("JSON");
        // Nobody looks at the indexes of the members.
        value["Root"]["Children"]["0"].take();
        value
    });
    assert_eq!(ours, theirs);
}

#[test]
fn a_deep_tree_needs_no_stack() {
    let mut member = Member::new();
    let path = format!("/1{}", "/d".repeat(1_400));
    assert!(!v2::is_too_deep(path.as_bytes()));
    assert!(v2::is_too_deep("/d".repeat(1_500).as_bytes()));
    let request = Request {
        method: Some("PUT".to_owned()),
        path: Some(path.into()),
        ..Request::default()
    };
    member.request(&v2::propose(request));
    let copy = received(&member.state, true);
    let view = copy.view();
    let event = view.v2().get(b"/1", true).expect("it exists");
    assert_eq!(event.below.len(), 1_400);
    let mut body = Vec::new();
    v2::write_event(&mut body, &event, b"/1", 0, true);
    assert!(body.ends_with(b"}]}}"));
}

/// The document comes from another member, with its snapshot. It has the members, too.
#[test]
fn changed_documents_are_refused_or_can_be_used() {
    fuzz::target(
        "v2-document",
        &[include_bytes!("golden/etcd-3.4.23-v2.json")],
        |document| {
            let (disk, options) = (Arc::new(MemDisk::new()), SegmentsOptions::default());
            let mut importer =
                Importer::new(Params::default(), disk, "copy", options).expect("an empty disk");
            let announced = Snapshot {
                data: Some(Bytes::copy_from_slice(document)),
                metadata: None,
            };
            if importer.complete(&announced).is_err() {
                return;
            }
            let Ok((state, _)) = importer.finish() else {
                return;
            };
            let view = state.view();
            let all = view.v2().get(b"/1", true).expect("it always exists");
            v2::write_event(&mut Vec::new(), &all, b"/1", 0, true);
            assert!(!membership::v2_store(view.members(), None, view.v2()).is_empty());
        },
    );
}

/// Applies nine entries, of which `steps` move the index. Snapshots of etcd 3.7 have that effect.
fn move_index(member: &mut Member, steps: u64) {
    for count in 0..9 {
        match count < steps {
            true => member.request(&membership::set_version("3.7.0")),
            false => member.request(&digest::carrier()),
        };
    }
}

fn counting_from(index: u64) -> Member {
    let mut member = Member::new();
    move_index(&mut member, index);
    member
}

fn write(method: &str, path: &str, dir: bool) -> InternalRaftRequest {
    v2::propose(Request {
        method: Some(method.to_owned()),
        path: Some(bytes(path)),
        val: Some(bytes(if dir { "" } else { "v" })),
        dir: Some(dir),
        expiration: Some(1_800_000_000 * SECOND),
        ..Request::default()
    })
}

fn renumber(request: V2RenumberRequest) -> InternalRaftRequest {
    InternalRaftRequest {
        v2_renumber: Some(request),
        ..digest::carrier()
    }
}

fn listing(member: &Member) -> (u64, Event) {
    let view = member.state.view();
    (
        view.v2().index(),
        view.v2().get(b"/1", true).expect("the root"),
    )
}

#[test]
fn the_first_write_after_etcd_3_7_has_the_same_index_on_all_members() {
    let mut members = [7, 4, 4].map(counting_from);
    let as_etcd_3_7 = InternalRaftRequest {
        v2: None,
        ..membership::publish(1, "etcd", &[])
    };
    for member in &mut members {
        assert_eq!(member.state.view().v2().settlement(9), None);
        member.request(&as_etcd_3_7);
        member.checkpoint();
        member.restart();
    }
    // Two writes are under way at once, and each carries the request.
    let post = InternalRaftRequest {
        v2_renumber: members[1].state.view().v2().settlement(10),
        ..write("POST", "/1/q", false)
    };
    for member in &mut members {
        member.request(&post);
        member.request(&post);
        member.checkpoint();
        member.restart();
        let view = member.state.view();
        assert_eq!(view.v2().settlement(12), None);
        assert!(view.v2().contains(b"/1/q/00000000000000020001"));
        assert!(view.v2().contains(b"/1/q/00000000000000020002"));
        let cleared = view.v2().scan(b"/1", true, 5).expect_err("no history");
        assert_eq!(cleared.code, v2::error::EVENT_INDEX_CLEARED);
    }
    assert_eq!(listing(&members[0]), listing(&members[1]));
}

#[test]
fn members_that_count_from_other_numbers_get_the_same_nodes() {
    // The first member is ahead or behind; its keys are from after that, or from before.
    for (odd, are_keys_older) in [(7, false), (2, false), (7, true), (2, true)] {
        let mut members = [Member::new(), Member::new()];
        let mut digests = Vec::new();
        for (member, before) in members.iter_mut().zip([odd, 4]) {
            let fill = |member: &mut Member| {
                member.request(&write("PUT", "/1/a", false));
                member.request(&write("POST", "/1/q", false));
                member.request(&write("POST", "/1/q", true));
                let index = member.state.view().v2().index();
                member.request(&write("POST", &format!("/1/q/{index:020}"), false));
            };
            if are_keys_older {
                fill(member);
            }
            move_index(member, before);
            if !are_keys_older {
                fill(member);
            }
            let applied = member.request(&digest::mark());
            let [Fact::Marked(mark)] = &applied.facts[..] else {
                panic!("{applied:?}")
            };
            digests.push((mark.index, mark.digest()));
            // Clients go on, and the member restarts, before the entry arrives.
            member.request(&write("POST", "/1/q", false));
            member.checkpoint();
            member.restart();
        }
        let ((mark, first), (_, second)) = (digests[0], digests[1]);
        assert_eq!(first.v2, second.v2);
        assert_eq!(first.v2_newest == second.v2_newest, are_keys_older);
        let before = listing(&members[1]).1.below;
        let request = renumber(v2::to_index_at_mark(mark, second.v2_index, !are_keys_older));
        let voided = members.each_mut().map(|member| {
            let applied = member.request(&request);
            assert!(member.request(&request).v2.is_empty(), "it counts once");
            member.checkpoint();
            member.restart();
            applied.v2[0].event.voids_indexes()
        });
        assert_eq!(voided, [true, false]);
        assert_eq!(listing(&members[0]), listing(&members[1]));
        assert_eq!(listing(&members[1]).1.below, before);
    }
}

#[test]
fn renumbered_keys_expire() {
    let mut member = counting_from(7);
    member.request(&write("POST", "/1/q", false));
    let mark = member.request(&digest::mark()).index;
    member.request(&renumber(v2::to_index_at_mark(mark, 5, true)));
    let expired = member.request(&v2::propose(Request {
        method: Some("SYNC".to_owned()),
        time: Some(1_900_000_000 * SECOND),
        ..Request::default()
    }));
    assert_eq!(expired.v2[0].event.node.key, b"/1/q/00000000000000000005");
}

#[test]
fn a_snapshot_of_etcd_3_7_leaves_the_keys_as_they_are() {
    let mut member = counting_from(7);
    member.request(&write("PUT", "/1/a", false));
    let mut importer = Importer::beside(&member.state).expect("room on the disk");
    importer.keep_v2();
    let made_up = counting_from(3).state.view();
    let document = membership::v2_store(made_up.members(), None, made_up.v2());
    let announced = Snapshot {
        data: Some(document.into()),
        metadata: None,
    };
    importer.complete(&announced).expect("a document");
    let view = importer.finish().expect("no damage").0.view();
    assert_eq!(view.v2().get(b"/1", true), Ok(listing(&member).1));
    assert!(view.v2().is_unsettled());
}

#[test]
fn each_kind_of_data_changes_its_part_of_the_digest() {
    type Change = fn(&mut Member) -> state::Applied;
    let changes: [(&str, Change); 5] = [
        ("v2", |member| {
            member.request(&write("PUT", "/1/_hidden", false))
        }),
        ("v2", |member| {
            member.request(&write("PUT", "/2/users/u", false))
        }),
        ("leases", |member| member.grant(1, 600)),
        ("users", |member| {
            let name = "r".to_owned();
            member.request(&common::raft(|r| {
                r.auth_role_add = Some(AuthRoleAddRequest { name })
            }))
        }),
        ("members", |member| {
            let context = r#"{"id":5,"peerURLs":["http://a:1"]}"#;
            common::conf_change(member, ConfChangeType::ConfChangeAddNode, 5, context)
        }),
    ];
    let parts = |member: &Member| {
        let digest = member.state.view().mark().digest();
        [
            ("v2", digest.v2),
            ("users", digest.users.into()),
            ("leases", digest.leases.into()),
            ("members", digest.members.into()),
        ]
    };
    for (name, change) in changes {
        let mut member = Member::new();
        let before = parts(&member);
        change(&mut member);
        let after = parts(&member);
        let changed = after.iter().filter(|part| !before.contains(part));
        assert_eq!(changed.map(|part| part.0).collect::<Vec<_>>(), [name]);
        member.checkpoint();
        member.restart();
        assert_eq!(parts(&member), after);
    }
}

#[test]
fn a_value_that_is_not_utf8_has_the_same_digest_after_a_snapshot_of_etcd() {
    let mut member = Member::new();
    member.request(&v2::propose(Request {
        method: Some("PUT".to_owned()),
        path: Some(bytes("/1/a")),
        val: Some(Bytes::from_static(b"\xff\xe2\x82a\0")),
        ..Request::default()
    }));
    let views = [member.state.view(), received(&member.state, true).view()];
    let [own, copy] = views.each_ref().map(|view| view.v2().value(b"/1/a"));
    assert_ne!(own, copy);
    let [own, copy] = views.map(|view| view.mark().digest().v2);
    assert_eq!(own, copy);
}
