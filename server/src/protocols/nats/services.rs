//! The hub's services as NATS knows services: replies, errors in headers, and the answers to `$SRV`. Pure.

use super::write::{one_line, push_hub_message};
use hubbub_builtin::BUILTINS;
use hubbub_shared::encoding::Payload;
use hubbub_shared::refusal::{Code, ProtocolError};
use hubbub_shared::reply::ServiceInfo;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// What subjects begin with that ask services about themselves.
pub const DISCOVERY_PREFIX: &str = "$SRV.";
/// What the subject for the reply to a request of the hub begins with. The request's id follows.
pub const RESPONSE_PREFIX: &str = "$HUB.";
/// The header of a reply that is an error.
pub const ERROR_HEADER: &str = "Nats-Service-Error";
/// The description of a service that a NATS client offers. Such a service answers `$SRV` itself.
pub const SERVICE_DESCRIPTION: &str = "a NATS service";
/// The reply to every request for JetStream, with nats-server's codes.
pub const NO_JETSTREAM_REPLY: &str = r#"{"error":{"code":503,"err_code":10076,"description":"JetStream not enabled: this server is Hubbub, which has kept channels instead"}}"#;

/// A client that waits for a reply of the hub. This is the id of its command, so it comes back with the result.
#[derive(Serialize, Deserialize)]
pub struct ReplyTarget {
    /// The subject of the reply, and the id of the subscription that gets it.
    pub address: String,
    /// The subject of the request.
    pub subject: String,
    /// Whether it knows headers.
    pub supports_headers: bool,
    /// Whether it is told if there is nobody to answer.
    pub no_responders: bool,
    /// Whether the request has also reached subscribers, which may answer it.
    pub has_subscribers: bool,
    /// When the server started.
    pub started: String,
}

impl ReplyTarget {
    /// As the id of a command.
    pub fn to_command_id(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Appends the reply.
    pub fn push_reply(&self, result: Result<Payload<'_>, &ProtocolError>, out: &mut Vec<u8>) {
        let error = match result {
            Ok(payload) => return push_hub_message(&self.address, "", payload, out),
            Err(error) => error,
        };
        let code = match error.code {
            Code::NoResponders | Code::NoSuchService => return self.push_no_responders(out),
            Code::NotAllowed => 403,
            Code::RateLimited | Code::TooMany => 429,
            Code::Internal => 500,
            Code::Draining => 503,
            Code::Timeout => 504,
            _ => 400,
        };
        // Without headers, an error would look like an answer.
        if self.supports_headers {
            let headers = format!(
                "NATS/1.0\r\n{ERROR_HEADER}: {}\r\n{ERROR_HEADER}-Code: {code}\r\n\r\n",
                one_line(&error.message)
            );
            push_hub_message(&self.address, &headers, Payload::Text(""), out);
        }
    }

    /// Appends that nobody will answer.
    pub fn push_no_responders(&self, out: &mut Vec<u8>) {
        if self.no_responders {
            let headers = format!("NATS/1.0 503\r\nNats-Subject: {}\r\n\r\n", self.subject);
            push_hub_message(&self.address, &headers, Payload::Text(""), out);
        }
    }

    /// Answers `$SRV.VERB[.NAME[.ID]]` for each service that it is about.
    pub fn push_discovery_replies(&self, services: &[ServiceInfo], out: &mut Vec<u8>) {
        let mut tokens = self.subject.split('.').skip(1);
        let (verb, start_len) = (tokens.next().unwrap_or_default(), out.len());
        // Many callers take only the first answer, which must not be that of a service that nobody has deployed.
        let is_hidden = |service: &ServiceInfo| {
            self.has_subscribers
                && tokens.clone().next().is_none()
                && BUILTINS.iter().any(|builtin| builtin.name == service.name)
        };
        for service in services.iter().filter(|service| service.about != SERVICE_DESCRIPTION && !is_hidden(service)) {
            // NATS allows fewer characters in the name of a service than in a subject. The name is also its id.
            let name = service.name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
            if !["PING", "INFO", "STATS"].contains(&verb) || tokens.clone().any(|token| token != name) {
                continue;
            }
            let kind = format!("io.nats.micro.v1.{}_response", verb.to_lowercase());
            let version = env!("CARGO_PKG_VERSION");
            let mut reply =
                json!({"type": kind, "name": name, "id": name, "version": version, "metadata": {}});
            let subject = crate::translate::SUBJECTS.name(&service.name);
            if verb == "INFO" {
                reply["description"] = json!(service.about);
                reply["endpoints"] =
                    json!([{"name": name, "subject": subject, "queue_group": "q", "metadata": {}}]);
            } else if verb == "STATS" {
                // The hub knows the median, not the mean.
                let median_ns = service.p50_us.saturating_mul(1000);
                reply["started"] = json!(self.started);
                reply["endpoints"] = json!([{
                    "name": name, "subject": subject, "queue_group": "q", "last_error": "",
                    "num_requests": service.requests, "num_errors": service.errors,
                    "average_processing_time": median_ns, "processing_time": median_ns.saturating_mul(service.requests),
                }]);
            }
            self.push_reply(Ok(Payload::Text(&reply.to_string())), out);
        }
        if out.len() == start_len {
            self.push_no_responders(out);
        }
    }
}
