//! `kvorum bench`: a load generator for both protocols. It runs in an open or a closed loop, reports latency
//! percentiles, and can raise the rate until the latency exceeds a limit.

mod client;
mod http;
mod load;
mod options;
mod resp;
mod tally;
mod workload;

pub(crate) use options::{Options, command};

use crate::output::{print_line, tell};
use load::{Outcome, Run, StopSignal};
use options::{Protocol, Ramp};
use tokio::sync::watch;

/// The fraction of the requested rate that a step of a benchmark with a rising rate must achieve. Below it,
/// the node counts as overloaded.
const SUSTAINED_SHARE_MIN: f64 = 0.95;

/// The maximum number of steps in a benchmark with a rising rate.
const STEPS_MAX: u64 = 1000;

/// Runs the benchmark and prints the results.
pub(crate) fn bench(options: &Options) -> Result<(), String> {
    let ended = end_on_signals()?;
    print_line!("{}", describe(options));
    if let Some(ramp) = options.ramp {
        return run_ramp(options, ramp, &ended);
    }

    let Outcome { tally, took } = Run::new(options, options.rate, &ended).execute()?;
    tell!("{}", tally.table(took)?);
    if tally.operations() == 0 && tally.failures() > 0 {
        return Err(String::from("no operation succeeded"));
    }
    Ok(())
}

/// Runs the benchmark at rising rates and prints a row for each, until a step has errors, misses its rate or exceeds the
/// limit for the 99th percentile. Then reports that breaking point.
fn run_ramp(options: &Options, ramp: Ramp, ended: &StopSignal) -> Result<(), String> {
    print_line!("   asked/s   done/s   p50 ms   p99 ms p99.9 ms   errors");

    let mut sustained_rate = None;
    for step in 0..STEPS_MAX {
        let rate = ramp.start.saturating_add(ramp.step.saturating_mul(step));
        let Outcome { tally, took } = Run::new(options, Some(rate), ended).execute()?;
        if *ended.borrow() {
            break;
        }

        let achieved_rate = tally.operations() as f64 / took.as_secs_f64().max(f64::EPSILON);
        let millis = |percent| tally.percentile(percent).map(|time| time.as_secs_f64() * 1000.0);
        let p50 = millis(50.0)?;
        let p99 = millis(99.0)?;
        let p999 = millis(99.9)?;
        print_line!("{rate:10} {achieved_rate:8.0} {p50:8.3} {p99:8.3} {p999:8.3} {:8}", tally.failures());

        let keeps_up = achieved_rate >= rate as f64 * SUSTAINED_SHARE_MIN;
        if !keeps_up || p99 > ramp.until_p99.as_secs_f64() * 1000.0 || tally.failures() > 0 {
            let why = match (keeps_up, tally.failures()) {
                (_, 1..) => "errors",
                (false, _) => "the rate was not sustained",
                (true, _) => "the 99th percentile exceeded --until-p99",
            };
            tell!("{}", tally.remarks());
            match sustained_rate {
                Some(sustained_rate) => {
                    print_line!("breaking point: {sustained_rate}/s sustained, {rate}/s not ({why})");
                }
                None => print_line!("breaking point: below {rate}/s ({why})"),
            }
            return Ok(());
        }
        sustained_rate = Some(rate);
    }

    if *ended.borrow() {
        print_line!("interrupted before a breaking point was found");
    } else {
        print_line!("no breaking point in {STEPS_MAX} steps: start higher, or take larger steps");
    }
    Ok(())
}

/// Returns a flag that is set when a signal asks the run to end. A second signal exits immediately.
fn end_on_signals() -> Result<StopSignal, String> {
    let (sender, ended) = watch::channel(false);
    crate::serve::on_signals(move || {
        sender.send_replace(true);
    })?;
    Ok(ended)
}

fn describe(options: &Options) -> String {
    let Options { clients, threads, pipeline, reads_percent, keys, value_bytes, .. } = options;
    let protocol = match options.protocol {
        Protocol::Resp => format!("RESP, pipeline {pipeline}"),
        Protocol::Http => String::from("HTTP"),
    };
    let pace = match (options.rate, options.ramp) {
        (Some(rate), _) => format!("open loop at {rate}/s"),
        (None, Some(ramp)) => format!("open loop from {}/s in steps of {}/s", ramp.start, ramp.step),
        (None, None) => String::from("closed loop"),
    };
    format!(
        "{}: {protocol}, {clients} clients on {threads} threads, {reads_percent} % reads, {keys} keys, values of {value_bytes} bytes, {pace}",
        options.addresses.join(",")
    )
}
