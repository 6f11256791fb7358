use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use serde_json::{Value as Json, json};

use super::*;

fn key(name: &str) -> Query {
    Query::Key(name.to_owned())
}

fn render(source: &str, answers: Vec<(Query, Answer)>) -> (Report, Vec<u8>) {
    let answers = answers.into_iter();
    let task = Task::Render {
        answers: answers
            .map(|(query, it)| (Cow::Owned(query), Cow::Owned(it)))
            .collect(),
        foreign: vec!["services/".to_owned()].into(),
    };
    let source = source.into();
    serve(Request { source, task })
}

/// Renders with `value` in the keys `/v` and `services/v`, and in the tag and the metadata of `web`.
/// A problem is returned as `LINE: TEXT`.
fn with_value(source: &str, value: &str) -> String {
    let service = |name: &str| Query::Service {
        name: name.to_owned(),
        tag: None,
    };
    let target = json!({
        "id": "a", "address": "[::1]:80", "host": "::1", "port": 80, "weight": 1, "priority": 0,
        "tags": [value], "metadata": {"v": value, value: value},
    });
    let answers = vec![
        (key("/v"), Answer::Value(Some(value.to_owned()))),
        (key("/absent"), Answer::Value(None)),
        (key("/denied"), Answer::Denied),
        (Query::Keys("/no/".to_owned()), Answer::Values([].into())),
        (service("idle"), Answer::Absent { similar: None }),
        (
            service("web"),
            Answer::Instances([serde_json::from_value(target).unwrap()].into()),
        ),
        (key("services/v"), Answer::Value(Some(value.to_owned()))),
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

const FILTERS: &str = "abs attr('a') batch(1) bool capitalize chain([1]) count dictsort e escape first \
    float format('a') fromjson fromyaml groupby('a') indent int items join last length lines list lower \
    map('upper') max min pprint raw reject rejectattr('a') replace('a','b') reverse round safe select \
    selectattr('a') slice(1) sort split string sum title tojson toyaml trim truncate unique upper \
    urlencode zip([1])";
const TYPE_TESTS: &str = "boolean eq(1) equalto(1) escaped false float in([1]) int integer iterable \
    mapping ne(1) none number safe sameas(1) sequence string true";
const VALUE_TESTS: &str = "divisibleby(2) endingwith('a') even filter ge(1) greaterthan(1) gt(1) le(1) \
    lessthan(1) lower lt(1) odd startingwith('a') test upper";

/// `X` stands for the operand.
fn uses() -> impl Iterator<Item = String> {
    let operators = "+ - * / // % ** ~ < <= > >=".split(' ');
    let others = "-(X);1<2<X;1 in X;X in 'a';X[1:];X.upper();'a'.startswith(X);[1][X];[X]|join;[[X]]|string;\
        {'a':X};[1]|join(X);'a'|replace('a',X);'%s'|format(X);[X,1]|sort;[X]|max;range(1,X);key(X);\
        keys(X);env(X);service(X);service('web',X);service('web',tag=X);service('idle',allow_empty=X)";
    let filters = FILTERS.split(' ').filter(|name| !name.starts_with("to"));
    (filters.map(|filter| format!("X | {filter}")))
        .chain(VALUE_TESTS.split(' ').map(|test| format!("X is {test}")))
        .chain(operators.flat_map(|it| [format!("X {it} 1"), format!("1 {it} X")]))
        .chain(others.split(';').map(str::to_owned))
}

#[test]
fn an_undefined_value_or_a_null_fails_in_every_operation_and_is_named() {
    let result = |source: &str, operand| {
        let source = format!(
            "{{% set c = key('/v') | fromjson %}}{}",
            source.replace('X', operand)
        );
        with_value(&source, r#"{"port": null}"#)
    };
    let printed = |expression: String| format!("{{{{ {expression} }}}}");
    for source in uses()
        .map(printed)
        .chain(["{% for i in X %}{% endfor %}".to_owned()])
    {
        assert_eq!(
            result(&source, "c.prot"),
            "1: undefined value: c.prot",
            "{source}"
        );
        let null = result(&source, "c.port");
        assert!(
            null.starts_with("1: a null value cannot be used: c.port"),
            "{source}: {null}"
        );
    }

    let of_nulls = "X==1;1!=X;X in [1];not X;1 if X and 1;X or 1;1 if X;X|tojson;[X]|toyaml;[X]|length;[X]|list|length";
    let tests = TYPE_TESTS.split(' ').map(|test| format!("X is {test}"));
    for source in tests
        .chain(of_nulls.split(';').map(str::to_owned))
        .map(printed)
    {
        assert_eq!(
            result(&source, "c.prot"),
            "1: undefined value: c.prot",
            "{source}"
        );
        assert!(
            !result(&source, "c.port").contains("null value"),
            "{source}"
        );
    }
    assert_eq!(
        result("{{ X }}", "c['a'].b"),
        "1: undefined value: c[\"a\"]"
    );
}

#[test]
fn text_is_no_number_and_no_boolean_until_it_is_converted() {
    for (expression, value, expected) in [
        ("v > 5", "3", "1: text is used as a number"),
        ("1 < 2 < v", "3", "1: text is used as a number"),
        ("v == 3", "3\n", "1: text is used as a number"),
        ("v in [1, 3]", "3", "1: text is used as a number"),
        ("v * 2", "3", "1: text is used as a number"),
        ("v is odd", "3", "1: text is used as a number"),
        ("[v, 5] | max", "3", "1: text is used as a number"),
        (
            "[v] | select('gt', 5) | list",
            "3",
            "1: text is used as a number",
        ),
        ("v in {3: 1}", "3", "1: one key is text"),
        ("{3: 1}.get(v, 2)", "3", "1: one key is text"),
        ("[3].count(v)", "3", "1: text is used as a number"),
        ("v is false", "false", "1: text is compared with a boolean"),
        ("v.isdigit()", "", "False"),
        ("v | int(7) + v | int(default=1)", "x", "8"),
        ("v | int", "9007199254740993.0", "1: int expects"),
        ("v == 3", "auto", "False"),
        ("v == true", "true", "1: text is compared with a boolean"),
        ("'a' if v", "false\n", "1: a text that means false"),
        ("not v", "0", "1: a text that means false"),
        ("[v] | select | list", "No", "1: a text that means false"),
        ("'a' if v", "x", "a"),
        ("v or 5", "0", "0"),
        ("v | bool", " Off\n", "False"),
        ("v | bool", "yes", "True"),
        ("v | bool", "maybe", "1: bool expects"),
        ("v | int + 1", "8\r\n", "9"),
        ("v | int", "9007199254740993", "9007199254740993"),
        ("v | int", "1e60", "1: int expects"),
        ("v | float", "0.5\n", "0.5"),
        ("v | float", "nan", "1: float expects"),
        (
            "v | fromjson",
            "18446744073709551616",
            "18446744073709551616",
        ),
        (
            "v | fromjson > 1",
            "1e999",
            "1: a number has too many digits",
        ),
        (
            "v | fromjson | tojson",
            "[1.50, 1e3, -7, 0.12345678901234567891, 1e999]",
            "[1.5,1000.0,-7,0.12345678901234567891,1e999]",
        ),
    ] {
        let source = format!("{{% set v = key('/v') %}}{{{{ {expression} }}}}");
        let result = with_value(&source, value);
        assert!(result.starts_with(expected), "{expression}: {result}");
    }
}

#[test]
fn what_people_know_from_jinja_works() {
    for (source, expected) in [
        (
            "{% for i in [1, 2] %}{{ i }}{{ ',' if loop.nextitem is defined }}{% endfor %}",
            "1,2",
        ),
        (
            "{% for i in [1, 2, 3] if i > 1 %}{{ i }}{% break %}{% endfor %}",
            "2",
        ),
        (
            "{% for i in [[1], 2] recursive %}{{ loop(i) if i is sequence else i }}{% endfor %}",
            "12",
        ),
        (
            "{% macro m(a, b=2) %}{{ a }}{{ b }}{{ caller() }}{% endmacro %}{% call m(1) %}3{% endcall %}",
            "123",
        ),
        (
            "{% set n = 2 %}{{ n == 2 != 3 > 2 >= n < 3 <= 3 not in [1] in [[1]] == [[1]] }}",
            "True",
        ),
        (
            "{% block a %}{{ 1 < 1 + key('/v') | length <= 4 not in [1] }}{% endblock %}",
            "True",
        ),
        (
            "{{ key('/v').split(',')[1:] | join }} {{ key('/v') | urlencode }}",
            "b a%2Cb",
        ),
        (
            "{% for k, v in {'a': 1}.items() %}{{ k.upper() }}{{ v }}{% endfor %}",
            "A1",
        ),
        (
            "{{ {'a': 1}.get('b', 2) }}{{ typo | default(3) }}{{ ('a' if false) ~ 4 }}",
            "234",
        ),
        (
            "{% set a = [{'w': 1}, {'w': 2}] %}{{ a | join(',', attribute='w') }} \
             {{ a | sum(attribute='w') }} {{ (a | max(attribute='w')).w }}",
            "1,2 3 2",
        ),
        (
            "{{ cycler('a', 'b').next() }}{{ 'a' | truncate(9) }}{{ [1] is contains(1) }}",
            "aaTrue",
        ),
        ("{{ [typo, 1] | select('defined') | first }}", "1"),
        (
            "{{ {'a': [1], 'b': {}} | tojson(indent=2) }}",
            "{\n  \"a\": [\n    1\n  ],\n  \"b\": {}\n}",
        ),
    ] {
        assert_eq!(with_value(source, "a,b"), expected, "{source}");
    }
}

#[test]
fn no_operation_lets_the_text_of_a_host_add_syntax() {
    const SPECIAL: &str = ";\n\r#$`&|<>()\\\u{85}\u{2028}";
    let hostile = [
        format!("a{SPECIAL}{{}}\"' b"),
        r#"{"a": "\u003b\n\u0023"}"#.to_owned(),
        r#""\x3b\n""#.to_owned(),
        // The marks of `"`, `;` and a line break, and the same within quotes.
        "\u{18822}\u{1883b}\u{1880a}\u{18922}\u{1893b}\u{1890a}".to_owned(),
    ];
    let quoted = |name: &&str| !["raw", "tojson", "toyaml"].contains(name);
    let filters = FILTERS
        .split(' ')
        .filter(quoted)
        .map(|name| format!("X | {name}"));
    let others = "X;X~X;X+X;X*2;X[1:];X[1];[X];{X:X};'%s'|format(X);'{}'.format(X);X.strip('a');\
        X.split('a');X.upper();X.replace('a','c');'a'|replace('a',X);[1,2]|join(X);(X|fromjson).a;\
        X|split(' ')|first;X|lines|last;X.splitlines()|join;i;i.metadata|list|join;\
        X|tojson|fromjson;([X]|toyaml|fromyaml)[0];X|tojson|tojson|fromjson;X|tojson|trim('\"');\
        X|tojson|replace('\"','')";
    let expressions = Vec::from_iter(filters.chain(others.split(';').map(str::to_owned)));
    let mut printed = 0;
    for (expression, value) in expressions
        .iter()
        .flat_map(|it| hostile.iter().map(move |value| (it, value)))
    {
        for operand in ["i.tags[0]", "i.metadata.v", "key('services/v')"] {
            let expression = expression.replace('X', operand);
            let source = format!("{{% set i = service('web')[0] %}}{{{{ {expression} }}}}");
            let result = with_value(&source, value).replace("<iterator>", "");
            if !result.starts_with("1: ") {
                printed += 1;
                let is_clean = !result.contains(|c| SPECIAL.contains(c));
                assert!(is_clean && result.is_ascii(), "{expression}: {result}");
            }
        }
    }
    assert!(printed > 300, "{printed}");
}

#[test]
fn the_text_of_a_host_keeps_its_meaning_within_the_template() {
    for (expression, value, expected) in [
        (
            "v",
            "https://a.test/é?b=1,2+3@x_y-z",
            "https://a.test/é?b=1,2+3@x_y-z",
        ),
        ("i.address", "", "[::1]:80"),
        ("v", "a b;\n", "a_20b_3B_0A"),
        ("v | raw", "a b;", "a b;"),
        ("v | tojson", "a b\n", "\"a b\\n\""),
        ("v | tojson | replace('$', '$$')", "$a b", "\"$$a b\""),
        (
            "(('[a b, ' ~ v | tojson ~ ']') | fromyaml) | join('/')",
            "c\" d",
            "a b/c_22_20d",
        ),
        ("v | urlencode", "a b", "a%20b"),
        (
            "v == 'a b' and 'a b' in i.tags and ' ' in v and v is startingwith('a ')",
            "a b",
            "True",
        ),
        ("i.metadata['a b'] ~ {'a b': 1}[v]", "a b", "a_20b1"),
        ("v | split(' ') | join('; ')", "a b;", "a; b_3B"),
        ("('x; ' ~ v ~ '\\n') | trim", "a;\n", "x; a_3B"),
        ("('x; ' ~ v) | replace(' ', '-')", "a b;", "x;-a-b_3B"),
        ("v | int", " 8\n", "8"),
        ("(v | fromjson).a", r#"{"a": "b c"}"#, "b_20c"),
    ] {
        let source = format!(
            "{{% set i = service('web')[0] %}}{{% set v = i.tags[0] %}}{{{{ {expression} }}}}"
        );
        assert_eq!(with_value(&source, value), expected, "{expression}");
    }
}

#[test]
fn validation_finds_unknown_names_in_any_branch() {
    for (source, expected) in [
        (
            "{% if false %}\n{{ 1 | uper }}{% endif %}",
            Some("unknown filter uper"),
        ),
        (
            "{% if false %}\n{{ 1 is od }}{% endif %}",
            Some("unknown test od"),
        ),
        (
            "{% if false %}\n{{ servcie('a') }}{% endif %}",
            Some("unknown function servcie"),
        ),
        (
            "{% if a is defined %}\n{{ nope }}{% endif %}",
            Some("undefined value: nope"),
        ),
        (
            "{% macro m(f) %}{{ f() }}{% endmacro %}{{ m(services) | raw }}",
            None,
        ),
    ] {
        let (source, task) = (source.into(), Task::Validate);
        let problem = serve(Request { source, task }).0.problem;
        let expected = expected.map(|text| (Some(2), text.to_owned()));
        assert_eq!(problem.map(|it| (it.line, it.text)), expected);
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
