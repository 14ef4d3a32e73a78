//! Trace context: the position of a request in a distributed trace.
//!
//! Shape: the text of W3C Trace Context, `00-<trace, 32 hex>-<span, 16 hex>-<flags, 2 hex>`, in the
//! HTTP header `traceparent` and in frames of the kind `Trace`. Invariant: neither id is zero.

use std::fmt;
use std::str::FromStr;

/// The span that caused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// Id of the trace, equal for everything that one original request causes.
    pub trace: u128,
    /// Id of the span.
    pub span: u64,
    /// Whether the start of the trace decided to record it.
    pub is_sampled: bool,
}

/// The text is not a valid `traceparent`. The receiver should start a new trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a traceparent of W3C Trace Context")]
pub struct BadTraceParent;

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace, self.span, u8::from(self.is_sampled))
    }
}

impl FromStr for TraceParent {
    type Err = BadTraceParent;

    fn from_str(text: &str) -> Result<Self, BadTraceParent> {
        let is_hex =
            |part: &str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let mut parts = text.split('-');
        let mut part = |length| {
            parts.next().filter(|part| part.len() == length && is_hex(part)).ok_or(BadTraceParent)
        };
        let version = part(2)?;
        let trace = part(32)?;
        let span = part(16)?;
        let flags = part(2)?;
        // Later versions may append more fields.
        if version == "ff" || (version == "00" && parts.next().is_some()) {
            return Err(BadTraceParent);
        }
        let trace = u128::from_str_radix(trace, 16).map_err(|_| BadTraceParent)?;
        let span = u64::from_str_radix(span, 16).map_err(|_| BadTraceParent)?;
        let flags = u8::from_str_radix(flags, 16).map_err(|_| BadTraceParent)?;
        if trace == 0 || span == 0 {
            return Err(BadTraceParent);
        }
        Ok(Self { trace, span, is_sampled: flags & 1 == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_that_of_the_standard() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let parent: TraceParent = text.parse().unwrap();
        assert_eq!(
            (parent.trace, parent.span, parent.is_sampled),
            (0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736, 0xf0_67aa_0ba9_02b7, true)
        );
        assert_eq!(parent.to_string(), text);
        assert_eq!(format!("cc{}-more", &text[2..]).parse(), Ok(parent));
    }

    #[test]
    fn other_texts_are_refused() {
        let good = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let bad = [
            String::new(),
            format!("{good}-more"),
            good.replace("4bf9", "4BF9"),
            good.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            good.replace("00f067aa0ba902b7", &"0".repeat(16)),
            good.replacen("00", "ff", 1),
            good.replacen("00", "+0", 1),
            good[..54].to_owned(),
        ];
        for text in bad {
            assert_eq!(text.parse::<TraceParent>(), Err(BadTraceParent), "{text}");
        }
    }
}
