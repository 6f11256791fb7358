//! `quorate gateway`: the flags of the TCP gateway, with etcd's names, defaults and help texts.

use std::time::Duration;

use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, duration, list, rest, switch, text};
use cli::{CommandError, say};
use go::read_duration;
use proxy::gateway::Options;

use crate::table::{Action, Invocation, Row, Syntax};

pub(crate) const ROW: Row = Row {
    name: "gateway",
    summary: "Forward TCP connections to the members",
    usage: "start [flags]",
    description: "\
Gives clients one stable address for a cluster. The gateway does not terminate TLS.",
    syntax: Syntax::EtcdProxy,
    exit_statuses: START.exit_statuses,
    action: Action::Subcommands(&[START]),
    ..Row::DEFAULT
};

const START: Row = Row {
    name: "start",
    summary: "Start the TCP gateway",
    description: "\
Forwards each connection to one of the endpoints, and skips endpoints that fail. It runs until it
is interrupted.",
    flags,
    examples: &[(
        "Offer a cluster at 127.0.0.1:23790",
        "quorate gateway start --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379",
    )],
    exit_statuses: &[
        (0, "Only the help was printed"),
        (1, "Cannot start, or a flag is invalid"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    vec![
        list("endpoints", "comma separated etcd cluster endpoints").default_value("127.0.0.1:2379"),
        text("listen-addr", "listen address").default_value("127.0.0.1:23790"),
        duration(
            "retry-delay",
            "duration of delay before retrying failed endpoints",
        )
        .default_value("1m0s")
        .value_parser(retry_delay),
        text(
            "discovery-srv",
            "DNS domain used to bootstrap initial cluster",
        ),
        text(
            "discovery-srv-name",
            "service name to query when using DNS discovery",
        ),
        switch("insecure-discovery", "accept insecure SRV records"),
        text(
            "trusted-ca-file",
            "path to the client server TLS CA file for verifying the discovered endpoints when \
             discovery-srv is provided.",
        ),
        rest(),
    ]
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let Err(why) = proxy::gateway::run(options(call.given));
    // As in etcd, where scripts read it from standard output.
    cli::output::ignore_errors();
    say!("{why}");
    Err(CommandError::reported())
}

fn options(given: &ArgMatches) -> Options {
    let endpoints = given
        .list("endpoints")
        .into_iter()
        .filter(|url| !url.is_empty());
    let ca_file = Some(given.text("trusted-ca-file")).filter(|path| !path.is_empty());
    Options {
        listen_addr: given.text("listen-addr").to_owned(),
        discovery_srv: given.text("discovery-srv").to_owned(),
        discovery_srv_name: given.text("discovery-srv-name").to_owned(),
        insecure_discovery: given.is_on("insecure-discovery"),
        trusted_ca_file: ca_file.map(Into::into),
        endpoints: endpoints.map(str::to_owned).collect(),
        retry_delay: given.duration("retry-delay"),
    }
}

fn retry_delay(text: &str) -> Result<Duration, String> {
    let nanos = read_duration(text)?;
    // etcd takes 0 for five minutes, and a negative one for none.
    match u64::try_from(nanos) {
        Ok(0) => Ok(Duration::from_secs(300)),
        nanos => Ok(Duration::from_nanos(nanos.unwrap_or(0))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Parsed, Parser};

    fn parsed(line: &str) -> Result<Parsed, String> {
        let words: Vec<_> = line.split_whitespace().map(Into::into).collect();
        Parser::new(&ROW, &words, true)
            .parse()
            .map_err(|why| format!("{}{}", why.prefix, why.text))
    }

    #[test]
    fn flags_may_stand_before_the_command() {
        for line in [
            "--endpoints=a:1,b:2 start --retry-delay 5s",
            "start --retry-delay=5s --endpoints a:1 --endpoints b:2",
        ] {
            let Ok(Parsed::Run(given)) = parsed(line) else {
                panic!("{line}");
            };
            let options = options(&given);
            assert_eq!(options.endpoints, ["a:1", "b:2"]);
            assert_eq!(options.retry_delay, Duration::from_secs(5));
            assert_eq!(options.listen_addr, "127.0.0.1:23790");
            assert!(!options.insecure_discovery);
        }
    }

    /// Source: upstream `server/etcdmain/gateway.go`, the same in 3.5.1 and 3.7.1.
    #[test]
    fn every_flag_has_its_type_of_go() {
        for (line, expected) in [
            (
                "--endpoints a start --endpoints b,c",
                r#"endpoints: ["a", "b", "c"]"#,
            ),
            (r#"start --endpoints "a,b",c"#, r#"endpoints: ["a,b", "c"]"#),
            ("start --endpoints=", "endpoints: []"),
            ("start", r#"endpoints: ["127.0.0.1:2379"]"#),
            (
                "--listen-addr start start --listen-addr b",
                r#"listen_addr: "b""#,
            ),
            (
                "start --discovery-srv a --discovery-srv -b",
                r#"discovery_srv: "-b""#,
            ),
            (
                "start --discovery-srv-name=a --discovery-srv-name=",
                r#"srv_name: """#,
            ),
            (
                "start --trusted-ca-file a --trusted-ca-file b",
                r#"file: Some("b")"#,
            ),
            ("start --trusted-ca-file=", "trusted_ca_file: None"),
            ("start --insecure-discovery=1", "insecure_discovery: true"),
            (
                "start --insecure-discovery false",
                "insecure_discovery: true",
            ),
            (
                "--insecure-discovery start --insecure-discovery=F",
                "insecure_discovery: false",
            ),
            (
                "start --retry-delay 1s --retry-delay +1m.5s",
                "retry_delay: 60.5s",
            ),
            ("start --retry-delay -1s --help=false", "retry_delay: 0ns"),
        ] {
            let Ok(Parsed::Run(given)) = parsed(line) else {
                panic!("{line}: {:?}", parsed(line));
            };
            let options = format!("{:?}", options(&given));
            assert!(options.contains(expected), "{line}: {options}");
        }
    }

    #[test]
    fn mistakes_have_etcds_texts() {
        for (line, expected) in [
            ("start --x", "Error: unknown flag: --x\nUsage:\n"),
            ("start -x", "Error: unknown shorthand flag: 'x' in -x\n"),
            (
                "start --insecure-discovery=yes",
                "Error: invalid argument \"yes\" for \"--insecure-discovery\" flag: strconv.ParseBool: parsing \"yes\": invalid syntax\n",
            ),
            (
                "start --retry-delay=5",
                "Error: invalid argument \"5\" for \"--retry-delay\" flag: time: missing unit in duration \"5\"\n",
            ),
            (
                "start --endpoints",
                "Error: flag needs an argument: --endpoints\n",
            ),
        ] {
            match parsed(line) {
                Err(text) => assert!(text.starts_with(expected), "{text}"),
                other => panic!("{line}: {other:?}"),
            }
        }
        assert!(
            matches!(parsed(""), Ok(Parsed::Help(text)) if text.starts_with("gateway related"))
        );
        assert!(
            matches!(parsed("start --help"), Ok(Parsed::Help(text)) if text.contains("--retry-delay"))
        );
    }
}
