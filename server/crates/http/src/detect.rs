//! Detects HTTP requests by their first line.
//!
//! HTTP must never be parsed as another protocol: any web page can make a browser send a request to
//! a local hub, and the lines of its body would be executed as commands. Legacy protocol ports
//! therefore reject HTTP requests.

use super::{HttpConnection, HttpContext};
use hubbub_app::Server;
use hubbub_broker::{Client, CloseReason, TurnContext};
use hubbub_net::connection_handler::{Detection, Input, Protocol};
use hubbub_net::request_line::{FirstLine, classify_first_line, rejection_response};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::sync::Arc;

/// The protocol of a client that sent an HTTP request to a legacy protocol port. It responds with
/// 400 and closes the connection.
struct RejectedRequest {
    server: Arc<Server>,
    client: Arc<Client>,
}

/// Checks whether a connection starts with an HTTP request.
pub fn detect(shared: &Arc<HttpContext>, client: &Arc<Client>, bytes: &[u8]) -> Detection {
    detect_with(bytes, || Box::new(HttpConnection::new(shared, client)))
}

/// Like [`detect`], but rejects the request. Used on ports that do not serve HTTP.
pub fn detect_and_reject(server: &Arc<Server>, client: &Arc<Client>, bytes: &[u8]) -> Detection {
    detect_with(bytes, || {
        Box::new(RejectedRequest {
            server: server.clone(),
            client: client.clone(),
        })
    })
}

fn detect_with(bytes: &[u8], new_protocol: impl FnOnce() -> Box<dyn Protocol>) -> Detection {
    match classify_first_line(bytes) {
        FirstLine::Other => Detection::No,
        FirstLine::Incomplete => Detection::Incomplete,
        FirstLine::Http => Detection::Yes(new_protocol()),
    }
}

impl Protocol for RejectedRequest {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let text = "This Hubbub port serves a legacy protocol. Send HTTP requests to the hub's \
                    client port.\n";
        self.client.set_close_frame(rejection_response(
            input.unread(),
            "text/plain; charset=utf-8",
            text,
        ));
        let error = ProtocolError::new(Code::BadCommand, "HTTP request on a legacy protocol port");
        self.server
            .broker
            .close(&self.client, CloseReason::Error(error), turn);
        input.unread().len()
    }

    fn is_finished(&self) -> bool {
        !self.client.outbox.is_open()
    }
}
