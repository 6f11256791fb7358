//! The command line. Parsing has no side effects.

use crate::engine::Target;
use crate::load::keys::{Content, Keyspace};
use crate::load::messages::User;
use crate::transport::tls;
use crate::workload::{Options, Workload};
use clap::{Args, Command, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

/// The parser: the suite's commands, and one for each [`Workload`] with the [`Common`] options.
pub(crate) fn command() -> Command {
    let workloads =
        Workload::augment_subcommands(Command::new("quorate-bench")).mut_subcommands(|command| {
            let about = command.get_about().cloned().unwrap_or_default();
            Common::augment_args(command).about(about)
        });
    crate::suite::Command::augment_subcommands(workloads)
        .about("Load generator and benchmark suite for etcd and Quorate")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
}

/// Options of every workload.
#[derive(Debug, Clone, Args)]
pub(crate) struct Common {
    /// Server addresses, host:port, http://host:port or https://host:port, separated by commas.
    /// A server's certificate is not checked
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379", value_parser = endpoint)]
    pub endpoints: Vec<String>,
    /// Authenticate as this user: name:password
    #[arg(long, value_parser = user)]
    pub user: Option<User>,
    /// Clients, each waiting for its answer before it asks again (closed loop)
    #[arg(long, default_value_t = 100)]
    pub clients: u32,
    /// Connections the clients share [default: 10, or one per client if that is fewer]
    #[arg(long)]
    pub connections: Option<u32>,
    /// Send this many requests per second, whatever the answers do (open loop); latency then counts
    /// from the moment a request was due
    #[arg(long)]
    pub rate: Option<f64>,
    /// Measured seconds
    #[arg(long, default_value = "10", value_parser = seconds)]
    pub duration: Duration,
    /// Seconds before the measurement
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub warmup: Duration,
    /// Threads of the generator
    #[arg(long, default_value_t = 1)]
    pub threads: usize,
    /// Number of keys
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Bytes of a key
    #[arg(long, default_value_t = 32)]
    pub key_size: usize,
    /// Bytes of a value
    #[arg(long, default_value_t = 256)]
    pub value_size: usize,
    /// What the values hold
    #[arg(long, value_enum, default_value_t = Content::Random)]
    pub values: Content,
    /// Start of all random choices
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// The server's process ids, separated by commas: shows its CPU time and memory
    #[arg(long = "pid", value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Do not put missing keys before a workload that reads
    #[arg(long)]
    pub no_fill: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// Write the result as JSON to this file as well
    #[arg(long)]
    pub out: Option<PathBuf>,
}

impl Common {
    /// The options of a run. The token is missing, because authenticating is a request.
    pub(crate) fn options(&self) -> Options {
        Options {
            target: Target {
                endpoints: self.endpoints.clone(),
                token: None,
            },
            clients: self.clients,
            connections: self.connections.unwrap_or(self.clients.min(10)),
            threads: self.threads,
            rate: self.rate,
            warmup: self.warmup,
            measure: self.duration,
            keys: Keyspace {
                count: self.keys,
                key_bytes: self.key_size,
            },
            value_bytes: self.value_size,
            content: self.values,
            seed: self.seed,
            pids: self.pids.clone(),
            fill: !self.no_fill,
            user: self.user.clone(),
        }
    }
}

/// Parses a number of seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text
        .parse::<f64>()
        .ok()
        .filter(|seconds| (0.0..1e7).contains(seconds));
    seconds
        .map(Duration::from_secs_f64)
        .ok_or("expected a number of seconds, such as 2.5".into())
}

fn user(text: &str) -> Result<User, String> {
    let (name, password) = text.split_once(':').ok_or("expected name:password")?;
    Ok(User {
        name: name.to_owned(),
        password: password.to_owned(),
    })
}

/// Accepts every form of an endpoint that etcd's clients accept for TCP.
fn endpoint(text: &str) -> Result<String, String> {
    let address = text
        .strip_prefix("http://")
        .unwrap_or(text)
        .trim_end_matches('/');
    match tls::authority(address).rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => {
            Ok(address.to_owned())
        }
        _ => Err("expected host:port".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<(Workload, Common), clap::Error> {
        use clap::FromArgMatches;
        let matches = command().try_get_matches_from(line.split(' '))?;
        let common = Common::from_arg_matches(matches.subcommand().unwrap().1)?;
        Ok((Workload::from_arg_matches(&matches)?, common))
    }

    #[test]
    fn endpoints_lose_their_scheme_unless_it_asks_for_tls() {
        let (workload, common) =
            parse("quorate-bench put --endpoints http://10.0.0.1:2379/,[::1]:2379,https://a:1 --clients 7")
                .unwrap();
        assert_eq!(workload, Workload::Put);
        assert_eq!(
            common.options().target.endpoints,
            ["10.0.0.1:2379", "[::1]:2379", "https://a:1"]
        );
        assert_eq!(common.clients, 7);
    }

    #[test]
    fn what_cannot_work_is_refused_with_a_reason() {
        for (line, why) in [
            (
                "quorate-bench put --endpoints https://a",
                "expected host:port",
            ),
            ("quorate-bench put --endpoints a", "expected host:port"),
            ("quorate-bench mixed --read-percent 101", "101"),
            (
                "quorate-bench run --quorate x --only none",
                "rates, txn-put",
            ),
            ("quorate-bench", "Usage"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(why), "{line}: {error}");
        }
    }

    #[test]
    fn every_workload_has_a_command() {
        for line in [
            "range --serializable",
            "range-prefix",
            "page",
            "txn",
            "txn-put",
            "kubernetes --nodes 500 --compact-every 5",
            "mixed",
            "watch --watched own-key",
            "lease-grant",
            "lease-keepalive",
            "lease-expiry",
            "preload",
            "idle",
            "v2-get",
            "v2-set",
            "json-range",
            "json-put",
            "login --user a:b",
            "put-beside-list",
        ] {
            let (_, common) =
                parse(&format!("quorate-bench {line} --rate 5 --pid 1,2 --keys 9")).unwrap();
            assert_eq!(
                (common.rate, &common.pids[..], common.keys),
                (Some(5.0), &[1, 2][..], 9)
            );
        }
    }
}
