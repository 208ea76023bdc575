//! Figures of one run, and medians of several.

use std::time::Duration;

use serde_json::Value;

/// What one run of a load gave.
#[derive(Debug, Clone, Default)]
pub struct Figures {
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// The longest time without a success.
    pub longest_gap_ms: f64,
    pub count: u64,
    pub errors: u64,
    /// Processor time of all servers, the warm-up included.
    pub server_cpu: Duration,
}

/// The middle of `values`, or the mean of the two in the middle; 0 if there are none.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        count if count % 2 == 1 => values[count / 2],
        count => f64::midpoint(values[count / 2 - 1], values[count / 2]),
    }
}

/// Results of the same shape as one, in which each number is the median of those in its place; `errors` are summed, so that none is hidden.
pub fn medians(rounds: &[Value]) -> Value {
    let parts = |part: &dyn Fn(&Value) -> &Value| rounds.iter().map(part).cloned().collect::<Vec<_>>();
    let field = |name: &str| match name {
        "errors" => rounds.iter().filter_map(|round| round[name].as_u64()).sum::<u64>().into(),
        _ => medians(&parts(&|round| &round[name])),
    };
    match rounds.iter().find(|round| !round.is_null()) {
        Some(Value::Object(first)) => first.keys().map(|name| (name.clone(), field(name))).collect(),
        Some(Value::Array(first)) => {
            (0..first.len()).map(|at| medians(&parts(&|round| &round[at]))).collect()
        }
        Some(Value::Number(_)) => median(rounds.iter().filter_map(Value::as_f64)).into(),
        other => other.cloned().unwrap_or_default(),
    }
}

/// What 99 of 100 values do not exceed; 0 if there are none.
pub fn p99(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) * 99 / 100).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{median, medians};

    #[test]
    fn rounds_come_to_the_median_of_each_figure_and_to_all_of_their_errors() {
        let round = |p99: u64, errors: u64| json!({"etcd": null, "steps": [{"p99": p99, "errors": errors}]});
        let expected = json!({"etcd": null, "steps": [{"p99": 7.0, "errors": 2}]});
        assert_eq!(medians(&[round(90, 2), round(5, 0), round(7, 0)]), expected);
    }

    #[test]
    fn the_median_is_in_the_middle() {
        assert!((median([3.0, 1.0, 2.0]) - 2.0).abs() < f64::EPSILON);
        assert!((median([4.0, 1.0, 2.0, 3.0]) - 2.5).abs() < f64::EPSILON);
        assert!(median([]).abs() < f64::EPSILON);
    }
}
