//! Inbound mail: an SMTP server (RFC 5321) that publishes each mail as a message.
//!
//! It has no queue and sends no mail, so it can neither relay nor bounce. A mail is refused, or
//! accepted once its message is. See `docs/guides/mail.md` for the behavior that senders observe.

mod address;
mod data;
mod mail;
mod publish;
mod reply;
mod session;

pub use mail::InboundMail;
pub use reply::FORMAT;

use hubbub_app::Server;
use hubbub_app::attachments::Attachments;
use hubbub_net::listener::ProtocolFactory;
use hubbub_services::pool::{ThreadPriority, WorkerPool};
use session::SmtpSession;
use std::sync::Arc;

/// The state that all SMTP connections share.
pub struct Smtp {
    server: Arc<Server>,
    public_host: Option<String>,
    other_hosts: Vec<String>,
    files: Option<Arc<Attachments>>,
    /// Has one thread, so that only one mail at a time needs memory for decoding.
    parser_pool: WorkerPool,
}

impl Smtp {
    /// Creates the state for a hub whose base URL names `public_host`, and that also has the
    /// lowercase names `other_hosts`. `files` is `None` if attachments are disabled.
    pub fn new(
        server: &Arc<Server>,
        public_host: Option<&str>,
        other_hosts: &[String],
        files: Option<Arc<Attachments>>,
    ) -> Smtp {
        Smtp {
            server: server.clone(),
            public_host: public_host.map(str::to_ascii_lowercase),
            other_hosts: other_hosts.to_vec(),
            files,
            parser_pool: WorkerPool::new(ThreadPriority::Normal, 1),
        }
    }
}

/// Returns the factory for SMTP connections, which greets the client.
pub fn factory(smtp: &Arc<Smtp>) -> ProtocolFactory {
    let smtp = smtp.clone();
    Box::new(move |client, turn| Box::new(SmtpSession::start(&smtp, client, turn)))
}
