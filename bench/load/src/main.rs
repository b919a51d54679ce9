//! The load generator of `scripts/bench/mix`. It uses one thread and little CPU time, so that it can share two cores
//! with the server that it measures. Prints its result as one JSON object.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

mod connection;
mod resp;
mod run;
mod scripts;
mod slots;
mod workload;

use clap::Parser;
use run::{Pace, Run};
use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;
use workload::{Load, Shape, Workload};

#[derive(Parser)]
struct Options {
    load: Load,
    /// The servers, over which the clients are spread.
    #[arg(required = true)]
    addresses: Vec<SocketAddr>,
    /// Writes the data that the load expects, instead of running it.
    #[arg(long)]
    fill: bool,
    /// Connects each client to all servers, and sends each command to the server of its key.
    #[arg(long, conflicts_with = "fill")]
    cluster: bool,
    /// Prints this many commands instead of sending them, each after its length in four big-endian bytes. They are the
    /// same in every run with the same seed.
    #[arg(long, conflicts_with = "fill")]
    print: Option<u32>,
    /// Prints a line when the load begins.
    #[arg(long)]
    announce: bool,
    #[arg(long, default_value_t = 50)]
    clients: usize,
    /// The number of commands that a client sends before it reads their replies.
    #[arg(long, default_value_t = 1)]
    pipeline: usize,
    /// Sends this many commands per second, however slow the replies are. Latency then counts from the time at which a
    /// command was due.
    #[arg(long)]
    rate: Option<f64>,
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    #[command(flatten)]
    shape: Shape,
}

fn run(options: &Options) -> io::Result<()> {
    let workload = Workload::new(options.load, &options.shape);
    let slots = options.cluster.then(|| run::fetch_slots(&options.addresses)).transpose()?;
    let run = Run::connect(&options.addresses, options.clients, slots, workload)?;
    if let Some(count) = options.print {
        return run.print(count);
    }

    // Opening thousands of connections takes a while, which a caller may want to leave out of its own measurements.
    if options.announce {
        println!("connected");
    }

    let pace = options.rate.map_or(Pace::Pipeline(options.pipeline), Pace::Rate);
    let tally = match options.fill {
        true => run.fill()?,
        false => run.measure(pace, Duration::from_secs_f64(options.seconds))?,
    };
    println!("{}", tally.json());
    Ok(())
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
