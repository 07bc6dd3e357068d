//! Reads as much of a response's body as a check needs, in bounded time and memory.

use super::check::RunningCheck;
use super::compression::Coding;
use super::error::{CheckError, LocalError};
use super::plan::BodyNeed;
use super::text::BodyText;
use hubbub_shared::clock;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use hyper::{HeaderMap, Response};
use std::io::{self, ErrorKind, Read};
use std::time::Instant;

/// How much of a body a check reads at most, after decompression.
pub const MAX_BODY_BYTES: usize = 16 << 20;
/// How much of a body needs no share of the budget, so that floods never crowd out a small page.
const UNBUDGETED_BYTES: usize = 256 << 10;
const CHUNK_BYTES: usize = 16 << 10;

/// Fails after a deadline. A decoder can read for a long time without producing anything.
struct DeadlineReader<R> {
    reader: R,
    deadline: Instant,
}

impl<R: Read> Read for DeadlineReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if clock::now() >= self.deadline {
            return Err(ErrorKind::TimedOut.into());
        }
        self.reader.read(buffer)
    }
}

impl RunningCheck<'_> {
    /// Reads the body as far as the plan needs, which must happen before the deadline. Of a stream,
    /// which has no length and is no document, what has arrived by then is the body.
    pub(super) fn read_body(
        &mut self,
        response: Response<Box<dyn Read>>,
    ) -> Result<(), CheckError> {
        let sought = match &self.plan.body {
            BodyNeed::Nothing => return Ok(()),
            BodyNeed::Until(texts) => texts.as_slice(),
            BodyNeed::Whole => &[],
        };
        let (head, reader) = response.into_parts();
        let content_type = content_type(&head.headers);
        let is_stream = !head.headers.contains_key(CONTENT_LENGTH) && !is_document(&content_type);

        let mut body = BodyText::new(&content_type, sought);
        match self.fill(&mut body, reader, &Coding::all_of(&head.headers)) {
            Err(CheckError::SlowBody(_)) if is_stream => {}
            result => result?,
        }
        self.outcome.body = body.into_string();
        Ok(())
    }

    /// Decompresses `reader` into `body`, until the plan's need is met or the body is too large.
    fn fill(
        &mut self,
        body: &mut BodyText<'_>,
        mut reader: Box<dyn Read>,
        codings: &[Coding],
    ) -> Result<(), CheckError> {
        let budget = &self.sender.probe_budget;
        let deadline = self.dialer.deadline;
        let mut windows = Vec::new();
        for coding in codings {
            let decoder = coding.decode(DeadlineReader { reader, deadline });
            reader = decoder.map_err(|error| self.classify_body(error))?;
            // Input has arrived by now, so a target that hangs before its body reserves nothing.
            if !windows
                .push_mut(budget.windows.share())
                .grow_to(coding.window_bytes())
            {
                return Err(LocalError::NoMemory.into());
            }
        }

        let mut memory = budget.memory.share();
        let mut chunk = [0; CHUNK_BYTES];
        while self.plan.body == BodyNeed::Whole || !body.has_all_sought() {
            let len = match reader.read(&mut chunk) {
                Ok(0) => break,
                Ok(len) => len,
                // A decompressor misses its trailer, which browsers tolerate.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(self.classify_body(error)),
            };
            let room = MAX_BODY_BYTES - body.bytes.len();
            if room == 0 {
                self.outcome.is_body_cut = true;
                break;
            }

            let fitting = &chunk[..len.min(room)];
            let capacity = (body.bytes.len() + fitting.len()).next_power_of_two();
            if !memory.grow_to(capacity.saturating_sub(UNBUDGETED_BYTES)) {
                return Err(LocalError::NoMemory.into());
            }
            body.bytes.reserve_exact(capacity - body.bytes.len());
            body.bytes.extend_from_slice(fitting);
        }
        Ok(())
    }

    fn classify_body(&self, error: io::Error) -> CheckError {
        let kind = error.kind();
        match self.classify(error) {
            CheckError::Timeout(timeout) => CheckError::SlowBody(timeout),
            // A decompressor may have wrapped the timeout.
            _ if self.is_overdue() => CheckError::SlowBody(self.timeout),
            CheckError::Closed | CheckError::Reset => CheckError::Truncated,
            CheckError::Io(_) if is_decoding_error(kind) => CheckError::Undecodable,
            error => error,
        }
    }
}

/// Returns `true` for HTML, XML and JSON, which must end, and if the type is unknown.
fn is_document(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    let suffix = media_type.rsplit(['/', '+']).next();
    matches!(suffix, Some("" | "html" | "xml" | "json"))
}

fn is_decoding_error(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::Other
    )
}

/// Returns the `Content-Type` in lowercase, or an empty string. Browsers take the last of several.
fn content_type(headers: &HeaderMap) -> String {
    let value = headers.get_all(CONTENT_TYPE).iter().next_back();
    let text = value.and_then(|value| value.to_str().ok());
    text.unwrap_or_default().to_ascii_lowercase()
}
