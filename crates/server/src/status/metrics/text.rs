//! The two text formats: OpenMetrics 1.0, and the older one of Prometheus.

use super::table::{Kind, Metric, Samples, Value};
use kvorum_node::Durations;
use std::fmt::Write as _;

/// Bounds of histograms: powers of two, from 64 µs to 8.4 s.
const BOUNDS: std::ops::RangeInclusive<usize> = 6..=23;

/// A text format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    OpenMetrics,
    Plain,
}

impl Format {
    /// Chooses the format from a scraper's `Accept` header.
    pub(crate) fn wanted(accept: &str) -> Format {
        let has = |kind| accept.contains(kind);
        if has("text/plain") && !has("application/openmetrics-text") {
            Format::Plain
        } else {
            Format::OpenMetrics
        }
    }

    /// Returns the media type of the format.
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Format::Plain => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

pub(super) struct Text {
    out: String,
    format: Format,
}

impl Text {
    pub(super) fn new(format: Format) -> Text {
        Text { out: String::new(), format }
    }

    /// Writes a metric family, unless it has no samples.
    pub(super) fn family(&mut self, metric: &Metric, samples: &Samples) {
        if samples.is_empty() {
            return;
        }

        let name = metric.family();
        self.head(&name, metric.kind, metric.help);
        for (values, value) in samples.iter() {
            let labels: Vec<(&str, &str)> =
                metric.labels.iter().copied().zip(values.iter().map(String::as_str)).collect();
            self.sample(&name, metric.kind, &labels, value);
        }
    }

    /// Writes the `# HELP` and `# TYPE` lines. Write errors are ignored here and below, because writing to a
    /// `String` cannot fail.
    fn head(&mut self, name: &str, kind: Kind, help: &str) {
        let kind_word = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };

        // The `# HELP` and `# TYPE` lines of a counter have the suffix `_total` in Prometheus' text format,
        // but not in OpenMetrics.
        let suffix = if kind == Kind::Counter && self.format == Format::Plain { "_total" } else { "" };
        let _ = write!(self.out, "# HELP {name}{suffix} {help}.\n# TYPE {name}{suffix} {kind_word}\n");
    }

    /// Writes one sample of the metric `name`: a single line for a number, or several for a histogram.
    fn sample(&mut self, name: &str, kind: Kind, labels: &[(&str, &str)], value: &Value) {
        let suffix = if kind == Kind::Counter { "_total" } else { "" };
        match value {
            Value::Whole(number) => self.line(name, suffix, labels, number),
            Value::Number(number) => self.line(name, suffix, labels, number),
            Value::Times(times) => self.histogram(name, labels, times),
        }
    }

    /// Writes the cumulative buckets, the sum and the count of a histogram, in seconds. Bucket `n` of `times` ends at
    /// 2^n microseconds; only those within `BOUNDS` get a line.
    fn histogram(&mut self, name: &str, labels: &[(&str, &str)], times: &Durations) {
        let mut cumulative = 0;
        for (bucket, count) in times.counts.iter().enumerate() {
            cumulative += count;
            if BOUNDS.contains(&bucket) {
                let bound = ((1_u64 << bucket) as f64 / 1e6).to_string();
                self.line(name, "_bucket", &[labels, &[("le", bound.as_str())]].concat(), &cumulative);
            }
        }

        self.line(name, "_bucket", &[labels, &[("le", "+Inf")]].concat(), &cumulative);
        self.line(name, "_sum", labels, &times.total.as_secs_f64());
        self.line(name, "_count", labels, &cumulative);
    }

    /// Writes a line such as `name_total{label="text"} 3`, where `_total` is `suffix`. Without labels, it has no braces.
    fn line(&mut self, name: &str, suffix: &str, labels: &[(&str, &str)], value: &dyn std::fmt::Display) {
        self.out.push_str(name);
        self.out.push_str(suffix);
        for (index, (label, text)) in labels.iter().enumerate() {
            let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.out, "{}{label}=\"{escaped}\"", if index == 0 { '{' } else { ',' });
        }
        let _ = writeln!(self.out, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }

    pub(super) fn finish(mut self) -> String {
        if self.format == Format::OpenMetrics {
            self.out.push_str("# EOF\n");
        }
        self.out
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::{counter, histogram};
    use super::*;
    use std::time::Duration;

    #[test]
    fn counters_are_named_correctly_in_both_formats() {
        let written = |format| {
            let mut text = Text::new(format);
            let mut samples = Samples::default();
            samples.with(["a\"b\\c\nd"], 7_u64);
            text.family(&counter("things", &["name"], "Things", |_, _| {}), &samples);
            text.family(&counter("none", &[], "Nothing", |_, _| {}), &Samples::default());
            text.finish()
        };
        let sample = "kvorum_things_total{name=\"a\\\"b\\\\c\\nd\"} 7\n";
        let open = format!("# HELP kvorum_things Things.\n# TYPE kvorum_things counter\n{sample}# EOF\n");
        assert_eq!(written(Format::OpenMetrics), open);
        let plain =
            format!("# HELP kvorum_things_total Things.\n# TYPE kvorum_things_total counter\n{sample}");
        assert_eq!(written(Format::Plain), plain);
    }

    #[test]
    fn a_histogram_has_cumulative_counts_in_seconds() {
        let times = kvorum_node::DurationCounter::default();
        for micros in [1, 100, 100, 20_000_000] {
            times.note(Duration::from_micros(micros), 1);
        }
        let (mut text, mut samples) = (Text::new(Format::Plain), Samples::default());
        samples.one(times.read());
        text.family(&histogram("x_seconds", &[], "X", |_, _| {}), &samples);
        let text = text.finish();
        let lines: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(lines.len(), 18 + 3);
        assert_eq!(
            lines[..2],
            ["kvorum_x_seconds_bucket{le=\"0.000064\"} 1", "kvorum_x_seconds_bucket{le=\"0.000128\"} 3"]
        );
        assert_eq!(
            lines[17..19],
            ["kvorum_x_seconds_bucket{le=\"8.388608\"} 3", "kvorum_x_seconds_bucket{le=\"+Inf\"} 4"]
        );
        assert_eq!(lines[19..], ["kvorum_x_seconds_sum 20.000201", "kvorum_x_seconds_count 4"]);
    }

    #[test]
    fn the_accept_header_selects_the_format() {
        let prometheus =
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
        for (accept, wanted) in [
            ("", Format::OpenMetrics),
            ("*/*", Format::OpenMetrics),
            (prometheus, Format::OpenMetrics),
            ("text/plain", Format::Plain),
        ] {
            assert_eq!(Format::wanted(accept), wanted, "{accept}");
        }
    }
}
