//! Replies to errors, with the enhanced status codes of RFC 3463.

use hubbub_broker::Format;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::protocol::error::{Code, ProtocolError};

/// The SMTP wire format. It encodes only the reason for closing, because the session writes all
/// other replies itself.
pub static FORMAT: Format = Format::replies_only("smtp", |output, out| {
    if let Outgoing::Closing(error, ..) = output {
        out.extend_from_slice(line("421 4.3.2", error).as_bytes());
        out.extend_from_slice(b"\r\n");
    }
});

/// Returns the reply to a refused recipient or mail.
pub(crate) fn refusal(error: &ProtocolError) -> String {
    line(status(error), error)
}

/// Returns the reply to a failed `AUTH` command.
pub(crate) fn login_refusal(error: &ProtocolError) -> String {
    if is_temporary(error) {
        line("454 4.7.0", error)
    } else {
        line("535 5.7.8", error)
    }
}

/// Returns `true` if the sender should try again later.
pub(crate) fn is_temporary(error: &ProtocolError) -> bool {
    status(error).starts_with('4')
}

fn status(error: &ProtocolError) -> &'static str {
    match error.code {
        Code::BadArgument | Code::BadChannel => "550 5.1.1",
        Code::NotAllowed => "550 5.7.1",
        Code::TooLarge | Code::TooDeep => "552 5.3.4",
        Code::TooMany => "452 4.3.1",
        _ => "451 4.3.0",
    }
}

fn line(status: &str, error: &ProtocolError) -> String {
    let is_printable = |c: char| c == ' ' || c.is_ascii_graphic();
    let text = error.message.replace(|c| !is_printable(c), "?");
    format!("{status} {text}")
}
