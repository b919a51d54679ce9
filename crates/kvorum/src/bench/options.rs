//! The options of `kvorum bench`.

use crate::address::split;
use crate::prompt::Tls;
use crate::reach::{authorization, is_secured, login};
use crate::settings::Settings;
use clap::{Arg, ArgMatches, value_parser};
use std::time::Duration;

/// The maximum number of connections. Each needs its own histograms and a socket, and no machine handles
/// more.
const CLIENTS_MAX: u64 = 20_000;

/// The maximum pipeline depth.
const PIPELINE_MAX: u64 = 4096;

/// The maximum value size.
const VALUE_BYTES_MAX: u64 = 512 << 20;

/// The protocol to benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The benchmark sends `GET` and `SET` over the Redis protocol.
    Resp,
    /// `GET` and `PUT` on `/v0/entity`, or on `/v1/ns/{namespace}/keys/{key}` if a namespace is given.
    Http,
}

/// A rate that rises in steps until the node cannot keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ramp {
    /// The operations per second in the first step of a benchmark with a rising rate.
    pub(crate) start: u64,
    /// The operations per second that each step of a benchmark with a rising rate adds.
    pub(crate) step: u64,
    /// The ramp ends with the first step whose 99th percentile latency exceeds this.
    pub(crate) until_p99: Duration,
}

/// The parameters of a run.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) protocol: Protocol,
    /// The addresses of the nodes, assigned to clients round-robin.
    pub(crate) addresses: Vec<String>,
    /// The TLS configuration; `None` for plain connections.
    pub(crate) tls: Option<Tls>,
    /// The arguments of `AUTH`.
    pub(crate) login: Option<Vec<String>>,
    /// The HTTP `Authorization` header for the same credentials.
    pub(crate) authorization: Option<String>,
    pub(crate) namespace: Option<String>,
    /// `ack` and `from` for an available namespace over HTTP: the replicas that must reply, and those that
    /// are asked.
    pub(crate) quorum: Option<(u64, u64)>,
    /// The argument of `CONSISTENCY READ`; `None` for the namespace's default.
    pub(crate) read: Option<String>,
    pub(crate) clients: u64,
    pub(crate) threads: u64,
    pub(crate) pipeline: u64,
    /// The duration of a benchmark run or, if the rate rises in steps, of each step.
    pub(crate) time: Duration,
    /// The number of operations after which a run ends, unless its time is up first.
    pub(crate) requests: Option<u64>,
    /// Operations per second of all clients together (open loop); `None` to send as fast as replies arrive
    /// (closed loop).
    pub(crate) rate: Option<u64>,
    pub(crate) ramp: Option<Ramp>,
    pub(crate) reads_percent: u64,
    pub(crate) keys: u64,
    /// The Zipf exponent of the key distribution; 0 for a uniform one.
    pub(crate) zipf: f64,
    pub(crate) value_bytes: u64,
    pub(crate) seed: u64,
}

/// The subcommand, without the settings' own flags.
pub(crate) fn command() -> clap::Command {
    clap::Command::new("bench")
        .about("Benchmark a running node and report throughput and latency percentiles")
        .after_help(
            "Closed loop (default): each client sends its next command when the previous reply arrives.\n\
             Open loop (--rate, --ramp): commands are scheduled at fixed times and latency is measured from those times, so a stalled node \
             does not receive less load. Timing is accurate to one millisecond.\n\
             Ctrl-C stops a run early and prints the results so far.\n\
             Examples: kvorum bench http --get 0 --ramp 2000:2000 --until-p99 20\n          \
             kvorum bench --nodes 10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379 --get 100 --read follower",
        )
        .arg(
            Arg::new("protocol")
                .value_name("resp|http")
                .value_parser(["resp", "http"])
                .default_value("resp")
                .help("Protocol to use"),
        )
        .args(load_flags())
        .args(data_flags())
}

fn number(
    name: &'static str,
    value: &'static str,
    default: &'static str,
    max: u64,
    help: &'static str,
) -> Arg {
    Arg::new(name)
        .long(name)
        .value_name(value)
        .default_value(default)
        .help(help)
        .value_parser(value_parser!(u64).range(1..=max))
}

fn load_flags() -> Vec<Arg> {
    let optional = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help)
    };
    vec![
        optional("nodes", "ADDR,…", "Spread the clients over these nodes instead of using --resp or --http")
            .value_delimiter(','),
        number("clients", "N", "50", CLIENTS_MAX, "Number of connections"),
        number("threads", "N", "1", 64, "Number of load generator threads"),
        number("pipeline", "N", "1", PIPELINE_MAX, "Number of commands per pipeline (RESP)"),
        number("seconds", "N", "10", 86_400, "Duration of the run, or of each step of a ramp"),
        optional("requests", "N", "Stop after N operations").value_parser(value_parser!(u64).range(1..)),
        optional("rate", "N", "Operations per second (open loop)")
            .value_parser(value_parser!(u64).range(1..))
            .conflicts_with("ramp"),
        optional(
            "ramp",
            "START:STEP",
            "Raise the rate in steps until the latency exceeds --until-p99, and report the breaking point",
        )
        .value_parser(parse_ramp)
        .conflicts_with("requests"),
        number("until-p99", "MS", "50", 60_000, "99th percentile latency at which a ramp stops"),
    ]
}

fn data_flags() -> Vec<Arg> {
    vec![
        Arg::new("namespace")
            .long("namespace")
            .value_name("NAME")
            .help("Namespace to use [default: 0 for RESP, /v0/entity for HTTP]"),
        Arg::new("quorum")
            .long("quorum")
            .value_name("ACK/FROM")
            .value_parser(parse_quorum)
            .help("Values of the ack and from parameters of /v0/entity"),
        Arg::new("read")
            .long("read")
            .value_name("MODE")
            .value_parser(["leader", "follower", "stale"])
            .help("Read mode for a strong namespace (RESP) [default: the setting of the namespace]"),
        Arg::new("get")
            .long("get")
            .value_name("PERCENT")
            .default_value("50")
            .value_parser(value_parser!(u64).range(0..=100))
            .help("Percentage of reads; the rest are writes"),
        number("keys", "N", "100000", u64::MAX, "Number of distinct keys"),
        Arg::new("zipf")
            .long("zipf")
            .value_name("SKEW")
            .default_value("0")
            .value_parser(parse_skew)
            .help("Zipf skew of the key distribution (0 is uniform; 0.99 is typical)"),
        number("value-bytes", "N", "100", VALUE_BYTES_MAX, "Value size in bytes"),
        Arg::new("seed")
            .long("seed")
            .value_name("N")
            .default_value("1")
            .value_parser(value_parser!(u64))
            .help("Random seed"),
    ]
}

fn parse_ramp(text: &str) -> Result<(u64, u64), String> {
    let parsed =
        text.split_once(':').and_then(|(start, step)| Some((start.parse().ok()?, step.parse().ok()?)));
    parsed
        .filter(|(start, step)| *start > 0 && *step > 0)
        .ok_or_else(|| String::from("START:STEP, such as 1000:500"))
}

fn parse_quorum(text: &str) -> Result<(u64, u64), String> {
    let parsed = text.split_once('/').and_then(|(ack, from)| Some((ack.parse().ok()?, from.parse().ok()?)));
    parsed
        .filter(|(ack, from)| (1..=*from).contains(ack))
        .ok_or_else(|| String::from("ACK/FROM, such as 2/3"))
}

fn parse_skew(text: &str) -> Result<f64, String> {
    let skew = text.parse::<f64>().ok().filter(|skew| (0.0..=10.0).contains(skew));
    skew.ok_or_else(|| String::from("a number from 0 to 10"))
}

impl Options {
    /// Builds the options from the command line and the settings.
    pub(crate) fn of(matches: &ArgMatches, settings: &Settings) -> Result<Options, String> {
        let number = |name: &str| matches.get_one::<u64>(name).copied().unwrap_or_default();
        let is_http = matches.get_one::<String>("protocol").is_some_and(|name| name == "http");
        let addresses = match matches.get_many::<String>("nodes") {
            Some(nodes) => nodes.map(String::as_str).collect(),
            None if is_http => {
                vec![settings.http.as_deref().ok_or("HTTP is off in the settings: pass --http ADDR")?]
            }
            None => vec![settings.resp.as_str()],
        };
        let is_secured = addresses.iter().any(|address| is_secured(address, settings));

        let options = Options {
            protocol: if is_http { Protocol::Http } else { Protocol::Resp },
            addresses: addresses
                .into_iter()
                .map(split)
                .map(|(_, without_scheme)| without_scheme.to_owned())
                .collect(),
            tls: if is_secured { Some(Tls::of(settings)?) } else { None },
            login: login(settings),
            authorization: authorization(settings),
            namespace: matches.get_one::<String>("namespace").cloned(),
            quorum: matches.get_one::<(u64, u64)>("quorum").copied(),
            read: matches.get_one::<String>("read").cloned(),
            clients: number("clients"),
            threads: number("threads").min(number("clients")),
            pipeline: number("pipeline"),
            time: Duration::from_secs(number("seconds")),
            requests: matches.get_one::<u64>("requests").copied(),
            rate: matches.get_one::<u64>("rate").copied(),
            ramp: matches.get_one::<(u64, u64)>("ramp").map(|&(start, step)| Ramp {
                start,
                step,
                until_p99: Duration::from_millis(number("until-p99")),
            }),
            reads_percent: number("get"),
            keys: number("keys"),
            zipf: matches.get_one::<f64>("zipf").copied().unwrap_or_default(),
            value_bytes: number("value-bytes"),
            seed: number("seed"),
        };

        options.check()?;
        Ok(options)
    }

    fn check(&self) -> Result<(), String> {
        if self.protocol == Protocol::Http && self.pipeline > 1 {
            return Err(String::from("HTTP is not pipelined: omit --pipeline and use more --clients"));
        }
        if self.quorum.is_some() && (self.protocol == Protocol::Resp || self.namespace.is_some()) {
            return Err(String::from(
                "--quorum applies only to /v0/entity: use bench http without --namespace",
            ));
        }
        if self.read.is_some() && self.protocol == Protocol::Http {
            return Err(String::from("--read applies only to the Redis protocol: use bench resp"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<Options, String> {
        let matches = command()
            .try_get_matches_from(std::iter::once(&"bench").chain(words))
            .map_err(|e| e.to_string())?;
        let mut settings = Settings::defaults();
        (settings.resp, settings.http) = ("127.0.0.1:1".to_owned(), Some("127.0.0.1:2".to_owned()));
        Options::of(&matches, &settings)
    }

    #[test]
    fn invalid_options_are_refused() {
        for words in [
            &["http", "--pipeline", "4"][..],
            &["resp", "--quorum", "2/3"],
            &["http", "--quorum", "3/2"],
            &["http", "--read", "follower"],
            &["resp", "--read", "elsewhere"],
            &["http", "--quorum", "0/2"],
            &["--ramp", "100"],
            &["--ramp", "0:5"],
            &["--ramp", "5:5", "--rate", "7"],
            &["--clients", "0"],
            &["--get", "101"],
            &["--zipf", "-1"],
            &["ftp"],
        ] {
            assert!(parse(words).is_err(), "{words:?}");
        }
    }

    #[test]
    fn options_are_parsed() {
        let options = parse(&["http", "--quorum", "2/3", "--ramp", "100:50", "--until-p99", "20"]).unwrap();
        assert_eq!((options.addresses, options.quorum), (vec![String::from("127.0.0.1:2")], Some((2, 3))));
        let ramp = Ramp { start: 100, step: 50, until_p99: Duration::from_millis(20) };
        assert_eq!(options.ramp, Some(ramp));
        let options = parse(&["--threads", "8", "--clients", "3"]).unwrap();
        assert_eq!((options.threads, options.protocol), (3, Protocol::Resp), "no thread without a client");
        let options = parse(&["--nodes", "a:1,b:2", "--read", "follower"]).unwrap();
        assert_eq!(
            (options.addresses.join(" "), options.read.as_deref()),
            (String::from("a:1 b:2"), Some("follower"))
        );
    }
}
