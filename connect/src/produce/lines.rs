//! Publishes a stream of records, given as one JSON document per line. Returns one response for each record.

use super::encoder::Encoder;
use super::{PublishError, PublishResponse, Publisher};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use std::io;
use std::sync::Arc;
use tokio_util::codec::{Decoder, LinesCodec, LinesCodecError};

/// The maximum size in bytes of an input line, and of a request body that holds a single record.
pub(super) const MAX_LINE_BYTES: usize = 8 * 1024 * 1024;
/// The maximum number of records from one input stream that may await the cluster's response at a time.
const MAX_IN_FLIGHT: usize = 10_000;

/// Publishes each line of `input` in order, and yields the responses in the same order.
///
/// The stream reads more input only while its responses are consumed and the producer's queue has space, so its memory
/// is bounded. An error from `input` ends the stream, and the incomplete line is dropped. The error gets a failure
/// response, unless it is [`io::ErrorKind::Interrupted`].
pub(super) fn publish(
    publisher: Arc<Publisher>,
    encoder: Arc<Encoder>,
    topic: String,
    input: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> impl Stream<Item = PublishResponse> + Send {
    let submitted = lines(input).then({
        let topic = topic.clone();
        move |(number, line)| {
            let publisher = publisher.clone();
            let encoder = encoder.clone();
            let topic = topic.clone();
            async move {
                let receipt = async {
                    let record = encoder.record(&topic, line?.as_bytes()).await?;
                    publisher.submit_when_possible(&topic, &record).await
                };
                (number, receipt.await)
            }
        }
    });
    submitted
        .map(|(number, receipt)| async move {
            match receipt {
                Ok(receipt) => (number, receipt.await),
                Err(e) => (number, Err(e)),
            }
        })
        .buffered(MAX_IN_FLIGHT)
        .map(move |(number, outcome)| PublishResponse::new(&topic, Some(number), outcome))
}

/// Splits `input` into lines, numbered from 1. Empty lines are counted but skipped.
fn lines(
    input: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> impl Stream<Item = (u64, Result<String, PublishError>)> + Send {
    struct Cut<S> {
        input: S,
        codec: LinesCodec,
        buffer: BytesMut,
        ended: bool,
        number: u64,
    }
    let cut = Cut {
        input: Box::pin(input),
        codec: LinesCodec::new_with_max_length(MAX_LINE_BYTES),
        buffer: BytesMut::new(),
        ended: false,
        number: 0,
    };
    stream::unfold(cut, async |mut cut| {
        loop {
            if cut.ended && cut.buffer.is_empty() {
                return None;
            }
            let found = if cut.ended {
                cut.codec.decode_eof(&mut cut.buffer)
            } else {
                cut.codec.decode(&mut cut.buffer)
            };
            let line = match found {
                Ok(Some(line)) => Ok(line),
                Ok(None) if cut.ended => return None,
                Ok(None) => {
                    match cut.input.next().await {
                        Some(Ok(chunk)) => cut.buffer.extend_from_slice(&chunk),
                        None => cut.ended = true,
                        Some(Err(e)) => {
                            cut.buffer.clear();
                            cut.ended = true;
                            if e.kind() != io::ErrorKind::Interrupted {
                                let broken = PublishError::Syntax(format!("the input ended unexpectedly: {e}"));
                                return Some(((cut.number + 1, Err(broken)), cut));
                            }
                        }
                    }
                    continue;
                }
                Err(LinesCodecError::MaxLineLengthExceeded) => Err(PublishError::TooLarge(format!(
                    "the line is longer than {MAX_LINE_BYTES} bytes"
                ))),
                Err(LinesCodecError::Io(e)) => Err(PublishError::Syntax(format!("the line cannot be read: {e}"))),
            };
            cut.number += 1;
            if !line.as_ref().is_ok_and(|line| line.trim().is_empty()) {
                return Some(((cut.number, line), cut));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn cut(chunks: Vec<io::Result<Bytes>>) -> Vec<(u64, Result<String, u16>)> {
        let lines = lines(stream::iter(chunks));
        lines
            .map(|(number, line)| (number, line.map_err(|e| e.status())))
            .collect()
            .await
    }

    fn chunk(text: &str) -> io::Result<Bytes> {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }

    #[tokio::test]
    async fn lines_may_break_anywhere() {
        let found = cut(vec![chunk("o"), chunk("ne\r\n\ntw"), chunk("o\nthree")]).await;
        assert_eq!(
            found,
            [(1, Ok("one".into())), (3, Ok("two".into())), (4, Ok("three".into()))]
        );
    }

    #[tokio::test]
    async fn a_line_that_broke_off_is_not_published() {
        let broken = || Err(io::ErrorKind::ConnectionReset.into());
        let found = cut(vec![chunk("one\ntw"), broken()]).await;
        assert_eq!(found, [(1, Ok("one".into())), (2, Err(400))]);
        let stopped = Err(io::ErrorKind::Interrupted.into());
        assert_eq!(cut(vec![chunk("one\ntw"), stopped]).await, [(1, Ok("one".into()))]);
    }

    #[tokio::test]
    async fn a_line_that_is_too_long_costs_only_itself() {
        let long = "x".repeat(MAX_LINE_BYTES / 2 + 1);
        let found = cut(vec![chunk(&long), chunk(&long), chunk(&long), chunk("\ntwo\n")]).await;
        assert_eq!(found, [(1, Err(413)), (2, Ok("two".into()))]);
    }

    #[tokio::test]
    async fn a_line_that_is_no_text_costs_only_itself() {
        let found = cut(vec![Ok(Bytes::from_static(b"\xff\xfe\ntwo\n"))]).await;
        assert_eq!(found, [(1, Err(400)), (2, Ok("two".into()))]);
    }
}
