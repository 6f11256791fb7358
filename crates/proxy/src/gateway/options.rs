//! The command line of the gateway, with etcd's names, defaults and texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Parser};
use go::{parse_bool, read_csv, read_duration};

use crate::flags::text_of;

const GATEWAY_HELP: &str = "\
gateway related command

Usage:
  etcd gateway [command]

Available Commands:
  start       start the gateway

Flags:
  -h, --help   help for gateway

Use \"etcd gateway [command] --help\" for more information about a command.
";

const START_USAGE: &str = "\
Usage:
  etcd gateway start [flags]

Flags:
      --discovery-srv string        DNS domain used to bootstrap initial cluster
      --discovery-srv-name string   service name to query when using DNS discovery
      --endpoints strings           comma separated etcd cluster endpoints (default [127.0.0.1:2379])
  -h, --help                        help for start
      --insecure-discovery          accept insecure SRV records
      --listen-addr string          listen address (default \"127.0.0.1:23790\")
      --retry-delay duration        duration of delay before retrying failed endpoints (default 1m0s)
      --trusted-ca-file string      path to the client server TLS CA file for verifying the discovered endpoints when discovery-srv is provided.
";

/// What the arguments ask for.
#[derive(Debug)]
pub enum Parsed {
    Start(Options),
    Help(String),
    Wrong(String),
}

/// Flags of `gateway start`.
#[derive(Clone, Debug)]
pub struct Options {
    pub listen_addr: String,
    pub discovery_srv: String,
    pub discovery_srv_name: String,
    pub insecure_discovery: bool,
    pub trusted_ca_file: Option<PathBuf>,
    pub endpoints: Vec<String>,
    pub retry_delay: Duration,
}

/// The line as it is written. `start` is an argument here, because clap does not add up a list that
/// stands on both sides of a command.
#[derive(Parser)]
#[command(
    no_binary_name = true,
    args_override_self = true,
    disable_help_flag = true
)]
struct Line {
    words: Vec<String>,
    #[arg(long, allow_hyphen_values = true, default_value = "127.0.0.1:23790")]
    listen_addr: String,
    #[arg(long, allow_hyphen_values = true, default_value = "")]
    discovery_srv: String,
    #[arg(long, allow_hyphen_values = true, default_value = "")]
    discovery_srv_name: String,
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value = "false", default_missing_value = "true", value_parser = parse_bool)]
    insecure_discovery: bool,
    #[arg(long, allow_hyphen_values = true, default_value = "")]
    trusted_ca_file: String,
    #[arg(long, allow_hyphen_values = true, value_parser = read_csv, default_value = "127.0.0.1:2379")]
    endpoints: Vec<List>,
    #[arg(long, allow_hyphen_values = true, value_parser = duration, default_value = "1m0s")]
    retry_delay: Duration,
    #[arg(short, long, action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value = "false", default_missing_value = "true", value_parser = parse_bool)]
    help: bool,
}

/// One value of a flag. clap would take `Vec<Vec<String>>` for groups of values.
type List = Vec<String>;

/// Reads the arguments after the word `gateway`. Flags may stand on either side of `start`.
pub fn parse(args: &[String]) -> Parsed {
    let line = match Line::try_parse_from(args) {
        Ok(line) if line.words.first().is_some_and(|word| word == "start") => line,
        Err(why) if args.iter().any(|arg| arg == "start") => {
            let why = text_of(&why);
            return Parsed::Wrong(format!("Error: {why}\n{START_USAGE}\n"));
        }
        _ => return Parsed::Help(GATEWAY_HELP.to_owned()),
    };
    if line.help {
        return Parsed::Help(format!("start the gateway\n\n{START_USAGE}"));
    }
    let endpoints = line.endpoints.into_iter().flatten();
    let trusted_ca_file = Some(line.trusted_ca_file).filter(|path| !path.is_empty());
    Parsed::Start(Options {
        listen_addr: line.listen_addr,
        discovery_srv: line.discovery_srv,
        discovery_srv_name: line.discovery_srv_name,
        insecure_discovery: line.insecure_discovery,
        trusted_ca_file: trusted_ca_file.map(PathBuf::from),
        endpoints: endpoints.filter(|endpoint| !endpoint.is_empty()).collect(),
        retry_delay: line.retry_delay,
    })
}

fn duration(text: &str) -> Result<Duration, String> {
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

    fn parsed(line: &str) -> Parsed {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse(&args)
    }

    #[test]
    fn flags_may_stand_before_the_command() {
        for line in [
            "--endpoints=a:1,b:2 start --retry-delay 5s",
            "start --retry-delay=5s --endpoints a:1 --endpoints b:2",
        ] {
            let Parsed::Start(options) = parsed(line) else {
                panic!("{line}");
            };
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
            let Parsed::Start(options) = parsed(line) else {
                panic!("{line}: {:?}", parsed(line));
            };
            let options = format!("{options:?}");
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
                Parsed::Wrong(text) => assert!(text.starts_with(expected), "{text}"),
                other => panic!("{line}: {other:?}"),
            }
        }
        assert!(matches!(parsed(""), Parsed::Help(text) if text == GATEWAY_HELP));
        assert!(
            matches!(parsed("start --help"), Parsed::Help(text) if text.contains("--retry-delay"))
        );
    }
}
