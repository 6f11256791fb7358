use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use serde_json::{Value as Json, json};

use super::*;

fn key(name: &str) -> Query {
    Query::Key(name.to_owned())
}

/// Renders with `value` in the key `/v`. A problem is returned as `LINE: TEXT`.
fn with_value(source: &str, value: &str) -> String {
    let idle = Query::Service {
        name: "idle".to_owned(),
        tag: None,
    };
    let answers = vec![
        (key("/v"), Answer::Value(Some(value.to_owned()))),
        (key("/absent"), Answer::Value(None)),
        (key("/denied"), Answer::Denied),
        (Query::Keys("/no/".to_owned()), Answer::Values([].into())),
        (idle, Answer::Instances(Vec::new())),
    ];
    let (report, text) = render(source, answers);
    match report.problem {
        Some(problem) => format!("{}: {}", problem.line.unwrap_or(0), problem.text),
        None => String::from_utf8(text).unwrap(),
    }
}

#[test]
fn a_value_is_neither_evaluated_nor_escaped() {
    let value = "{{ 1 + 1 }} <a href=\"$(id)\">\r\n";
    assert_eq!(with_value("{{ key('/v') }}\n", value), format!("{value}\n"));
}

#[test]
fn what_is_missing_is_an_error_with_its_line_unless_the_template_allows_it() {
    for (expression, expected) in [
        ("key('/absent')", "2: key \"/absent\" does not exist"),
        ("key('/absent', 'x')", "\nx"),
        ("key('/absent', default='x')", "\nx"),
        ("'x' if key('/absent', none) is none", "\nx"),
        ("key('/denied', 'x')", "2: permission denied"),
        ("key('')", "2: a key, prefix or service name is empty"),
        ("keys('/no/')", "2: prefix \"/no/\" has no keys"),
        ("keys('/no/', allow_empty=true) | length", "\n0"),
        ("service('idle')", "2: service \"idle\" has no healthy"),
        ("service('idle', allow_empty=true) | length", "\n0"),
        ("service('idle', empty=true)", "2: too many arguments"),
        ("env('QUORATE_UNSET')", "2: variable \"QUORATE_UNSET\" is"),
        ("env('QUORATE_UNSET', 'x')", "\nx"),
        ("env('ETCDCTL_PASSWORD', 'x')", "2: ETCDCTL_ variables"),
        ("typo", "2: undefined value"),
        ("'a' ~ typo", "2: undefined value"),
        ("key('/absent', typo)", "2: undefined value"),
        ("(key('/v') | fromjson).typo", "2: undefined value"),
        ("{'a': [typo]} | tojson", "2: undefined value"),
        ("[{'a': 1}] | map(attribute='a') | join", "\n1"),
        ("[{'a': 1}] | map(attribute='b', default=2) | join", "\n2"),
        (
            "[{'a': 1}] | map(attribute='b') | join",
            "2: undefined value",
        ),
        (
            "[{'a': 1}] | selectattr('b') | length",
            "2: undefined value",
        ),
        ("[{'a': 1}] | selectattr('b', 'defined') | length", "\n0"),
        ("[{'a': 1}] | sort(attribute='a.b')", "2: undefined value"),
        ("['a'] | map('upper') | join", "\nA"),
        ("key('/absent', none)", "2: a null value"),
        ("services", "2: a function"),
        ("key \"/v\"", "2: syntax error: templates are Jinja"),
    ] {
        let result = with_value(&format!("\n{{{{ {expression} }}}}"), "{}");
        assert!(result.starts_with(expected), "{expression}: {result}");
    }
}

#[test]
fn one_round_finds_independent_queries_but_guesses_no_name() {
    let source = "{{ keys('/a/').x }} {{ (key('/b') | trim | fromjson).x.y }} \
        {% for name, _ in keys('/a/') | items %}{{ key(name) }}{% endfor %} \
        {{ keys('/' ~ key('/b')) }} {{ key('/c') }}";
    let expected = [key("/b"), key("/c"), Query::Keys("/a/".to_owned())];
    assert_eq!(render(source, Vec::new()).0.queries, expected.into());
}

#[test]
fn the_output_is_limited() {
    let source = "{% for _ in range(20) %}{{ key('/v') }}{% endfor %}";
    let result = with_value(source, &"x".repeat(1 << 20));
    assert!(result.ends_with("the output exceeds 16 MiB"), "{result}");
}

#[test]
fn yaml_keeps_its_types_and_the_spelling_of_its_numbers() {
    let convert = |yaml| with_value("{{ key('/v') | fromyaml | tojson }}", yaml);
    assert_eq!(
        convert("\u{feff}a: &a {x: 1, y: no}\r\nb: {<<: *a, x: [false, ~, 1.10, 0755, '2', 0.5]}"),
        r#"{"a":{"x":1,"y":"no"},"b":{"x":[false,null,"1.10","0755","2",0.5],"y":"no"}}"#
    );
    for invalid in ["a: [", "a: 1\na: 2", "*a", "a\n---\nb", &"[".repeat(200)] {
        let result = with_value("{{ key('/v') | fromyaml }}", invalid);
        assert!(result.contains("YAML"), "{invalid}: {result}");
    }
}

#[test]
fn yaml_in_a_value_does_not_follow_the_rules_of_configuration_files() {
    let convert = |yaml: &str| with_value("{{ key('/v') | fromyaml | tojson }}", yaml);
    for (yaml, expected) in [
        ("{a: 1, <<: {a: 2, b: 2}}", r#"{"a":1,"b":2}"#),
        ("<<: {a: 1, <<: {a: 2}}", r#"{"a":1}"#),
        ("{<<: [{a: 1}, {a: 2}], <<: {a: 3}}", r#"{"a":1}"#),
        ("'<<': 1", r#"{"<<":1}"#),
        ("[!!int x, !!binary YQ==, !a 1]", r#"["x","YQ==","1"]"#),
        ("\u{fffd}", "\"\u{fffd}\""),
        ("---\n---\na\n---\n", r#""a""#),
    ] {
        assert_eq!(convert(yaml), expected, "{yaml}");
    }

    let nested = |depth| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
    assert_eq!(convert(&nested(128)), nested(128));
    for (yaml, expected) in [
        (&*nested(129), "nested too deeply at line 1"),
        ("a: 1\nb: *secret", "unknown alias at line 2"),
        ("[a]: 1", "a key is not text at line 1"),
        ("<<:\n  a: 1\n  a: 2", "duplicate key at line 3"),
        ("<<: a", "<< needs a mapping"),
        ("\"\\'\"", "found unknown escape character at line 1"),
    ] {
        let result = convert(yaml);
        assert!(result.ends_with(expected), "{yaml}: {result}");
    }
}

#[test]
fn yaml_may_be_larger_than_a_configuration_file_but_aliases_are_limited() {
    let length = |yaml: &str| with_value("{{ key('/v') | fromyaml | length }}", yaml);
    let line = format!("- {}\n", "x".repeat(1 << 20));
    assert_eq!(length(&line.repeat(3)), "3");

    let doubled = (1..64).map(|n| format!("- &{n} [*{0}, *{0}]\n", n - 1));
    let result = length(&format!("- &0 x\n{}", String::from_iter(doubled)));
    assert!(result.contains("excessive aliasing"), "{result}");
}

fn random_text(random: &mut ChaCha8Rng) -> String {
    let pieces = "a|1|no| |\n|\"|\\|: |- |#|<<|&a |*a|[|]|{|}|,|\0|\u{85}|\u{2028}|\u{ffff}|é|😀";
    let pieces: Vec<_> = pieces.split('|').collect();
    let picks = 0..random.next_u32() % 6;
    picks
        .map(|_| pieces[random.next_u32() as usize % pieces.len()])
        .collect()
}

fn random_json(random: &mut ChaCha8Rng, depth: u32) -> Json {
    let items = 0..random.next_u32() % 4;
    match random.next_u32() % if depth == 0 { 4 } else { 7 } {
        0 => Json::Null,
        1 => json!(random.next_u32() < 1 << 31),
        2 => json!(random.next_u64() as i64),
        3 => json!(random_text(random)),
        4 => items.map(|_| random_json(random, depth - 1)).collect(),
        _ => items
            .map(|_| (random_text(random), random_json(random, depth - 1)))
            .collect(),
    }
}

#[test]
fn any_value_survives_yaml_and_no_text_breaks_its_reader() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for _ in 0..500 {
        let json = random_json(&mut random, 3);
        let yaml = with_value("{{ key('/v') | fromjson | toyaml }}", &json.to_string());
        let back = with_value("{{ key('/v') | fromyaml | tojson }}", &yaml);
        assert_eq!(serde_json::from_str(&back).ok(), Some(json), "{yaml}");

        let noise = [(); 4].map(|()| random_text(&mut random)).concat();
        let result = with_value("{{ key('/v') | fromyaml | tojson }}", &noise);
        let is_json = serde_json::from_str::<Json>(&result).is_ok();
        assert!(is_json || result.contains("YAML"), "{noise:?}: {result}");
    }
}
