use futures_util::FutureExt as _;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::*;

fn query(name: &str) -> Query {
    Query::Service {
        name: name.to_owned(),
        tag: None,
    }
}

/// Each instance is its port and its weight.
fn list(all: &[(u16, u16)]) -> Answer {
    let target = |(port, weight): &(u16, u16)| Target {
        id: port.to_string(),
        address: format!("10.0.0.1:{port}"),
        host: "10.0.0.1".to_owned(),
        port: Some(*port),
        weight: *weight,
        priority: 0,
        tags: Vec::new(),
        metadata: BTreeMap::new(),
    };
    Answer::Instances(all.iter().map(target).collect())
}

/// Rejects a weight of 0, as nginx does, and an empty list unless it `accepts_empty`.
struct Nginx<'a> {
    versions: &'a Versions,
    accepts_empty: bool,
    passed: Answers,
    attempts: usize,
}

impl Judge for Nginx<'_> {
    type Stop = !;

    async fn attempt(&mut self, choice: &Choice) -> Result<Result<(), Failure>, !> {
        self.attempts += 1;
        let answers = self.versions.answers(choice);
        let is_valid = answers.values().all(|answer| match answer {
            Answer::Instances(all) if all.is_empty() => self.accepts_empty,
            Answer::Instances(all) => all.iter().all(|it| it.weight > 0),
            answer => matches!(answer, Answer::Names(_)),
        });
        if !is_valid {
            return Ok(Err(Failure::Rendering("rejected".to_owned())));
        }
        self.passed = answers;
        Ok(Ok(()))
    }

    fn has_time(&self) -> bool {
        true
    }
}

type AllHeld = BTreeMap<String, Held>;

/// The next file, the held services, and the number of attempts.
fn update(
    old: &Answers,
    new: &Answers,
    accepts_empty: bool,
    before: &AllHeld,
) -> Option<(Answers, AllHeld, usize)> {
    let versions = Versions::new(new.clone(), old, "", true);
    let mut judge = Nginx {
        versions: &versions,
        accepts_empty,
        passed: Answers::new(),
        attempts: 0,
    };
    let mut known = before.clone();
    known.retain(|_, why| why.is_proven);
    let Ok(held) = search(&versions, known, &BTreeSet::new(), &mut judge)
        .now_or_never()
        .unwrap();
    Some((judge.passed, held.ok()?, judge.attempts))
}

#[test]
fn each_service_gets_the_most_that_the_file_can_have() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for _ in 0..2_000 {
        let accepts_empty = random.next_u32() % 2 == 0;
        let (mut old, mut new, mut expected) = (Answers::new(), Answers::new(), Answers::new());
        for name in 0..random.next_u32() % 8 {
            let before =
                Vec::from_iter((1..=1 + random.next_u32() as u16 % 3).map(|port| (port, 1)));
            let after = (1..5).map(|port| (port, random.next_u32() as u16 % 8));
            let after = Vec::from_iter(after.filter(|(_, weight)| *weight < 3));
            let mut left = before.clone();
            left.retain(|(port, _)| after.iter().any(|(own, _)| own == port));
            let is_valid = |all: &&Vec<(u16, u16)>| {
                all.iter().all(|(_, weight)| *weight > 0) && (accepts_empty || !all.is_empty())
            };
            let best = [&after, &left, &before].into_iter().find(is_valid).unwrap();
            for (answers, all) in [
                (&mut old, &before),
                (&mut new, &after),
                (&mut expected, best),
            ] {
                answers.insert(query(&name.to_string()), list(all));
            }
        }

        let (file, held, _) = update(&old, &new, accepts_empty, &AllHeld::new()).unwrap();
        assert_eq!(file, expected);
        let differing = new.iter().filter(|(query, it)| file[*query] != **it);
        assert!(
            differing
                .filter_map(|(query, _)| query.service())
                .eq(held.into_keys())
        );
    }
}

#[test]
fn few_bad_services_among_hundreds_cost_few_attempts_and_many_take_several_updates() {
    for (every, updates_max, attempts_max) in [(500, 1, 22), (100, 1, 70), (2, 12, ATTEMPTS_MAX)] {
        let all = |of: &dyn Fn(u16) -> u16| {
            Answers::from_iter((1..=500).map(|n| (query(&format!("{n:03}")), list(&[(80, of(n))]))))
        };
        let new = all(&|n| if n % every == 0 { 0 } else { 2 });
        let (mut file, mut held) = (all(&|_| 1), AllHeld::new());
        for _ in 0..updates_max {
            let attempts;
            (file, held, attempts) = update(&file, &new, false, &held).unwrap();
            assert!(attempts <= attempts_max, "{every}: {attempts}");
        }
        assert_eq!(file, all(&|n| if n % every == 0 { 1 } else { 2 }));
        assert_eq!(update(&file, &new, false, &held).unwrap().2, 1);
    }
}

#[test]
fn an_empty_tag_holds_back_no_other_list_of_its_service() {
    let lists = |blue: &[(u16, u16)], green: &[(u16, u16)]| {
        let tagged = |tag: &str| Query::Service {
            name: "web".to_owned(),
            tag: Some(tag.to_owned()),
        };
        Answers::from([(tagged("blue"), list(blue)), (tagged("green"), list(green))])
    };
    let old = lists(&[(1, 1)], &[(2, 1), (3, 1)]);
    for (green, expected) in [(&[(4, 1)][..], (4, 1)), (&[(3, 1), (4, 0)], (3, 1))] {
        let result = update(&old, &lists(&[], green), false, &AllHeld::new());
        assert_eq!(result.unwrap().0, lists(&[(1, 1)], &[expected]));
    }
}

#[test]
fn a_service_can_join_a_file_in_which_another_one_is_held_back() {
    let mut file = Answers::from([(query("db"), list(&[(80, 1)]))]);
    let new = [("db", 0), ("web", 1)].map(|(name, weight)| (query(name), list(&[(80, weight)])));
    let result = update(&file, &new.into(), false, &AllHeld::new());
    file.insert(query("web"), list(&[(80, 1)]));
    assert_eq!(result.unwrap().0, file);
}

#[test]
fn a_misspelled_or_hidden_service_is_never_empty() {
    let absent = Answer::Absent { similar: None };
    let web = |answer: &Answer| Answers::from([(query("web"), answer.clone())]);
    let (none, old) = (AllHeld::new(), web(&list(&[(80, 1)])));
    assert!(update(&Answers::new(), &web(&absent), true, &none).is_none());
    assert!(update(&Answers::new(), &web(&Answer::Denied), true, &none).is_none());
    assert_eq!(
        update(&old, &web(&absent), true, &none).unwrap().0,
        web(&list(&[]))
    );
    assert_eq!(
        update(&old, &web(&Answer::Denied), true, &none).unwrap().0,
        old
    );

    let without_check = Versions::new(web(&list(&[])), &old, "", false);
    assert_eq!(without_check.answers(&Choice::new()), web(&absent));

    let listed = |mut answers: Answers, names: &[&str]| {
        let names = names.iter().map(|name| (*name).to_owned());
        answers.insert(Query::Services, Answer::Names(names.collect()));
        answers
    };
    let (old, new) = (listed(old, &["web"]), listed(web(&Answer::Denied), &[]));
    assert_eq!(update(&old, &new, true, &none).unwrap().0, old);
}
