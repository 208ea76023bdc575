//! The trace id of a request, from the W3C header `traceparent`, and the request's line in the log.

use std::fmt;

use slotkeeper_base::logging;

/// The id of a distributed trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TraceId(u128);

impl TraceId {
    /// Reads `VERSION-TRACE_ID-PARENT_ID-FLAGS`. The standard says to ignore an invalid header.
    pub(crate) fn from_traceparent(traceparent: &[u8]) -> Option<Self> {
        let mut parts = traceparent.split(|byte| *byte == b'-');
        let mut next = |digits: usize| {
            let part = parts.next().filter(|part| part.len() == digits)?;
            part.iter().try_fold(0, |number: u128, digit| {
                Some(number << 4 | u128::from(char::from(*digit).to_digit(16)?))
            })
        };
        let (version, trace, parent, _flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        (version != 0xff && trace != 0 && parent != 0).then_some(Self(trace))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Logs an answered request. The route stands for the path, which is the client's text.
pub(crate) fn log_request(trace: Option<TraceId>, (method, route): (&str, &str), status: u16, seconds: f64) {
    logging::debug!(
        trace_id = trace.map(tracing::field::display),
        method,
        route,
        status,
        seconds,
        "a request was answered"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_header_gives_an_id() {
        let id = "0af7651916cd43dd8448eb211c80319c";
        let read = |text: String| TraceId::from_traceparent(text.as_bytes()).map(|id| id.to_string());
        assert_eq!(read(format!("00-{id}-b7ad6b7169203331-01")).as_deref(), Some(id));
        for rest in
            ["", "-b7ad6b7169203331", "-0000000000000000-01", "0-b7ad6b7169203331-01", "-b7ad6b716920333x-01"]
        {
            assert_eq!(read(format!("00-{id}{rest}")), None, "{rest}");
        }
    }
}
