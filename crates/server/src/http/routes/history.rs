//! `/v1/status/history`: the time series of the last hour.

use super::status::number;
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::other_nodes::{self, is_for_cluster, number_within};
use crate::http::query::Query;
use crate::shared::Shared;
use crate::status::history::{POINTS_MAX, SERIES};
use hyper::{Response, StatusCode};
use serde_json::{Map, Value, json};

/// The default and maximum number of minutes returned.
const MINUTES_MAX: u64 = 60;

/// Handles `GET /v1/status/history?minutes=M&series=A,B&scope=node|cluster`: responds with the time series of this
/// node's metrics, or those of every node. Without `series` it returns all. A node that does not respond is listed with
/// its error.
pub(crate) async fn answer(shared: &Shared, query: &Query) -> Result<Response<Body>, ShortResponse> {
    let minutes = number_within(query, "minutes", 1, MINUTES_MAX, MINUTES_MAX)?;
    let series = match query.get("series") {
        None => Value::Null,
        Some(names) => {
            names.split(|byte| *byte == b',').map(series_named).collect::<Result<Value, ShortResponse>>()?
        }
    };

    let mut nodes = vec![own(shared, minutes, &series)];
    if is_for_cluster(query)? {
        let question = json!({ "ask": "history", "minutes": minutes, "series": series });
        let (others, silent) = other_nodes::ask(shared, &question).await;
        nodes.extend(others.into_iter().chain(silent));
    }
    Ok(ShortResponse::json(StatusCode::OK, &json!({ "nodes": nodes })).into_response())
}

/// Returns `name` as a JSON string if it is that of a time series, and otherwise a 400 that lists the valid names.
fn series_named(name: &[u8]) -> Result<Value, ShortResponse> {
    let known = SERIES.iter().find(|series| series.name.as_bytes() == name);
    known.map(|series| series.name.into()).ok_or_else(|| {
        let names: Vec<_> = SERIES.iter().map(|series| series.name).collect();
        let text = format!(
            "unknown series {:?}; expected one of {}",
            String::from_utf8_lossy(name),
            names.join(", ")
        );
        ShortResponse::text(StatusCode::BAD_REQUEST, text)
    })
}

/// Returns the time series of this node's metrics for the last `minutes`, with one point for each `history_step`.
/// `series` is an array of series names; any other value selects all series.
pub(crate) fn own(shared: &Shared, minutes: u64, series: &Value) -> Value {
    let step_ms = shared.settings().history_step.as_millis().max(1);
    let points = usize::try_from(u128::from(minutes) * 60_000 / step_ms).unwrap_or(POINTS_MAX);

    let wanted = series.as_array();
    let is_wanted = |name: &str| {
        wanted.is_none_or(|wanted| wanted.iter().any(|wanted_name| wanted_name.as_str() == Some(name)))
    };
    let names = SERIES.iter().map(|series| series.name).enumerate().filter(|(_, name)| is_wanted(name));
    let (indexes, names): (Vec<usize>, Vec<&str>) = names.unzip();
    let track = shared.history.track(points, &indexes);

    let values = |values: Vec<f64>| values.into_iter().map(|value| number(Some(value))).collect::<Value>();
    let named = names.into_iter().zip(track.series);
    let series: Map<String, Value> = named.map(|(name, all)| (name.to_owned(), values(all))).collect();
    json!({
        "node": shared.node.name(),
        "step_ms": u64::try_from(step_ms).unwrap_or(u64::MAX),
        "end": track.end_ms,
        "series": series,
    })
}
