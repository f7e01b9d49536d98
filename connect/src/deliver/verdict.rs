//! Classifies the outcome of a delivery. The class decides about retries and dead letters: see
//! `docs/connect/connect.md`.

use reqwest::StatusCode;
use serde::Deserializer;
use serde_json::Value;
use std::time::{Duration, SystemTime};

/// Longest pause that a handler may ask for with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// The maximum characters of a response that an error message quotes.
const MAX_REASON_CHARS: usize = 300;

/// The outcome of a delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The handler has accepted the record.
    Accepted {
        /// The optional `run` field of the handler's response: a label for the job that the record has started.
        run: Option<String>,
    },
    /// The handler will never accept this record.
    Refused(Failure),
    /// The handler cannot accept this record now, but may accept other records.
    Busy(Failure),
    /// The handler failed while it had the record. The record may be the cause.
    Failed(Failure),
    /// The handler is down or overloaded. The record is not the cause.
    Unavailable(Failure),
    /// The response suggests that the URL, the credentials or the form of the request are wrong. But a firewall that
    /// blocks only this record sends the same responses. If the handler accepts other records, the fault lies with this
    /// record.
    Misconfigured(Failure),
}

/// Why a delivery failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Failure {
    /// The HTTP status, if the handler responded.
    pub status: Option<u16>,
    /// A one-line description for logs and dead letters.
    pub reason: String,
    /// Pause that the handler requested.
    pub retry_after: Option<Duration>,
}

impl Failure {
    /// A failure for which the handler sent no response.
    pub fn because(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            ..Self::default()
        }
    }
}

impl Verdict {
    /// Classifies an HTTP status. `message` is the handler's error text.
    pub fn of_status(status: u16, message: &str, run: Option<String>, retry_after: Option<Duration>) -> Self {
        let name = StatusCode::from_u16(status).map_or_else(|_| status.to_string(), |code| code.to_string());
        let printable = message.chars().map(|c| if c.is_control() { ' ' } else { c });
        let reason = match printable.take(MAX_REASON_CHARS).collect::<String>().trim() {
            "" => name,
            message => format!("{name}: {message}"),
        };
        let failure = Failure {
            status: Some(status),
            reason,
            retry_after: retry_after.map(|p| p.min(MAX_RETRY_AFTER)),
        };
        match status {
            200..=299 => Self::Accepted { run },
            409 | 425 => Self::Busy(failure),
            429 | 503 => Self::Unavailable(failure),
            // Some services report rate limiting as 403 with `Retry-After`.
            403 if retry_after.is_some() => Self::Unavailable(failure),
            401 | 403 | 404 | 405 | 407 | 410 | 421 => Self::Misconfigured(failure),
            // These statuses concern the form of the request, which is the same for all records.
            402 | 406 | 411 | 414 | 415 | 417 | 426 | 428 | 431 => Self::Misconfigured(failure),
            408 | 500..=599 if retry_after.is_some() => Self::Unavailable(failure),
            // A gateway sends 408, 502 or 504 during an outage, but also if one record hangs or crashes the handler.
            408 | 500..=599 => Self::Failed(failure),
            400..=499 if retry_after.is_some() => Self::Busy(failure),
            400..=499 => Self::Refused(failure),
            // Redirects are not followed, so that records never go to another address without the operator's knowledge.
            _ => Self::Misconfigured(failure),
        }
    }

    /// The verdict if the handler received the record and did not respond.
    pub fn no_response(reason: impl Into<String>) -> Self {
        Self::Failed(Failure::because(reason))
    }

    /// The verdict if the record did not reach the handler.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self::Unavailable(Failure::because(reason))
    }

    /// The verdict if no delivery can succeed until an operator fixes the configuration.
    pub fn misconfigured(reason: impl Into<String>) -> Self {
        Self::Misconfigured(Failure::because(reason))
    }

    /// Why the record was not accepted.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Accepted { .. } => None,
            Self::Refused(f) | Self::Busy(f) | Self::Failed(f) | Self::Unavailable(f) | Self::Misconfigured(f) => {
                Some(f)
            }
        }
    }

    /// The HTTP status of a failed delivery, if the handler responded.
    pub fn status(&self) -> Option<u16> {
        self.failure()?.status
    }
}

/// Deserializes the `run` or `error` field of a response as text. Any JSON value is accepted, because these fields are
/// only displayed.
pub(super) fn any_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(match json_tree::deserialize(deserializer)? {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    })
}

/// Reads `Retry-After`: seconds, or an HTTP date (RFC 9110, section 10.2.3). Any other value still asks for a retry,
/// and gives no pause of its own.
pub(super) fn retry_after(value: &str) -> Duration {
    let value = value.trim();
    let seconds = value.parse::<f64>().ok().filter(|seconds| *seconds >= 0.0);
    let pause = seconds.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(MAX_RETRY_AFTER));
    let date = httpdate::parse_http_date(value).ok();
    let date = date.or_else(|| SystemTime::try_from(jiff::fmt::rfc2822::parse(value).ok()?.timestamp()).ok());
    pause
        .or_else(|| date?.duration_since(SystemTime::now()).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(status: u16) -> &'static str {
        match Verdict::of_status(status, "", None, None) {
            Verdict::Accepted { .. } => "accepted",
            Verdict::Refused(_) => "refused",
            Verdict::Busy(_) => "busy",
            Verdict::Failed(_) => "failed",
            Verdict::Unavailable(_) => "unavailable",
            Verdict::Misconfigured(_) => "misconfigured",
        }
    }

    #[test]
    fn only_a_response_about_the_record_blames_the_record() {
        let table: [(&[u16], &str); 6] = [
            (&[200, 201, 202, 204], "accepted"),
            (&[400, 413, 418, 422, 451], "refused"),
            (&[409, 425], "busy"),
            (&[408, 500, 501, 502, 504, 599], "failed"),
            (&[429, 503], "unavailable"),
            (
                &[301, 302, 307, 308, 401, 403, 404, 405, 406, 407, 410, 415, 421],
                "misconfigured",
            ),
        ];
        for (statuses, expected) in table {
            for status in statuses {
                assert_eq!(class(*status), expected, "{status}");
            }
        }
    }

    #[test]
    fn retry_after_is_a_number_or_a_date() {
        assert_eq!(retry_after(" 120 "), Duration::from_secs(120));
        assert!(retry_after("99999999999999999999999") >= MAX_RETRY_AFTER);
        for future in [
            "Sat, 01 Jan 2067 00:00:00 GMT",
            "Saturday, 01-Jan-67 00:00:00 GMT",
            "Sat Jan  1 00:00:00 2067",
        ] {
            assert!(retry_after(future) > MAX_RETRY_AFTER, "{future}");
        }
        for no_pause in ["Fri, 31 Dec 1999 23:59:59 GMT", "soon", "-1"] {
            assert_eq!(retry_after(no_pause), Duration::ZERO);
        }
    }
}
