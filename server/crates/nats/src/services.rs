//! Presents hub services through the NATS service API: replies, error headers and `$SRV` discovery.

use super::encode::{one_line, push_hub_message};
use hubbub_services::builtin::BUILTINS;
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::ServiceInfo;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The subject prefix of service discovery requests.
pub(super) const DISCOVERY_PREFIX: &str = "$SRV.";
/// The prefix of the reply subject for requests that the hub forwards to a NATS service. The rest
/// of the subject is the request ID.
pub(super) const RESPONSE_PREFIX: &str = "$HUB.";
/// The header that marks a reply as an error.
pub(super) const ERROR_HEADER: &str = "Nats-Service-Error";
/// The description given to services provided by NATS clients. Those clients respond to `$SRV`
/// requests themselves, so the hub omits their services from discovery.
pub(super) const SERVICE_DESCRIPTION: &str = "a NATS service";
/// The reply to every JetStream request, using nats-server's error codes.
pub(super) const NO_JETSTREAM_REPLY: &str = concat!(
    r#"{"error":{"code":503,"err_code":10076,"description":"#,
    r#""JetStream not enabled: this server is Hubbub, which has durable channels instead"}}"#,
);

/// The destination of a reply that the hub generates for a NATS request.
///
/// The target is serialized and used as the ID of the hub command that handles the request. The hub
/// returns that ID with the result, so the connection does not need to track its requests.
#[derive(Serialize, Deserialize)]
pub(super) struct ReplyTarget {
    /// The reply subject and the receiving subscription's `sid`, separated by a space.
    pub address: String,
    /// The subject of the request.
    pub subject: String,
    /// Whether the client supports `HMSG`.
    pub supports_headers: bool,
    /// Whether to send status 503 if the request has no responders.
    pub no_responders: bool,
    /// Whether the request also reached subscribers, which may reply to it.
    pub has_subscribers: bool,
    /// The server's start time, for `$SRV.STATS`.
    pub started: String,
}

impl ReplyTarget {
    pub(super) fn to_command_id(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Appends a message carrying `result`. Errors are reported in headers.
    pub(super) fn push_reply(
        &self,
        result: Result<Payload<'_>, &ProtocolError>,
        out: &mut Vec<u8>,
    ) {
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
        // Without headers, an error would be indistinguishable from an empty reply.
        if self.supports_headers {
            let headers = format!(
                "NATS/1.0\r\n{ERROR_HEADER}: {}\r\n{ERROR_HEADER}-Code: {code}\r\n\r\n",
                one_line(&error.message)
            );
            push_hub_message(&self.address, &headers, Payload::Text(""), out);
        }
    }

    /// Appends a "no responders" status message, if the client has opted in to such messages.
    pub(super) fn push_no_responders(&self, out: &mut Vec<u8>) {
        if self.no_responders {
            let headers = format!("NATS/1.0 503\r\nNats-Subject: {}\r\n\r\n", self.subject);
            push_hub_message(&self.address, &headers, Payload::Text(""), out);
        }
    }

    /// Appends one reply to `$SRV.VERB[.NAME[.ID]]` for each matching service.
    pub(super) fn push_discovery_replies(&self, services: &[ServiceInfo], out: &mut Vec<u8>) {
        let mut tokens = self.subject.split('.').skip(1);
        let verb = tokens.next().unwrap_or_default();
        let start_len = out.len();
        // Many callers read only the first reply, and are probably looking for their own services.
        // If a subscriber may also reply, hide the built-in services unless the request names one.
        let is_hidden = |service: &ServiceInfo| {
            self.has_subscribers
                && tokens.clone().next().is_none()
                && BUILTINS.iter().any(|builtin| builtin.name == service.name)
        };
        for service in services
            .iter()
            .filter(|service| service.description != SERVICE_DESCRIPTION && !is_hidden(service))
        {
            // Service names allow fewer characters than subjects. The name doubles as the service
            // ID.
            let name = service
                .name
                .replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
            if !["PING", "INFO", "STATS"].contains(&verb)
                || tokens.clone().any(|token| token != name)
            {
                continue;
            }

            let kind = format!("io.nats.micro.v1.{}_response", verb.to_lowercase());
            let version = env!("CARGO_PKG_VERSION");
            let mut reply =
                json!({"type": kind, "name": name, "id": name, "version": version, "metadata": {}});
            let subject = hubbub_app::interop::translate::SUBJECTS.name(&service.name);
            if verb == "INFO" {
                reply["description"] = json!(service.description);
                reply["endpoints"] =
                    json!([{"name": name, "subject": subject, "queue_group": "q", "metadata": {}}]);
            } else if verb == "STATS" {
                // The hub tracks only the median, so report it as the average.
                let median_ns = service.p50_us.saturating_mul(1000);
                reply["started"] = json!(self.started);
                reply["endpoints"] = json!([{
                    "name": name, "subject": subject, "queue_group": "q", "last_error": "",
                    "num_requests": service.requests, "num_errors": service.errors,
                    "average_processing_time": median_ns,
                    "processing_time": median_ns.saturating_mul(service.requests),
                }]);
            }
            self.push_reply(Ok(Payload::Text(&reply.to_string())), out);
        }

        if out.len() == start_len {
            self.push_no_responders(out);
        }
    }
}
