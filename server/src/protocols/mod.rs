//! The protocols that clients may use, one module each, and which are available on which port. A protocol
//! translates between its bytes and operations. It never imports another protocol.

pub mod http;
pub mod legacy;
pub mod native;

use crate::config::Web;
use crate::net::listener::{Detect, Port, Start};
use crate::operations::Server;
use http::{Files, Http, Site};
use hubbub_hub::{format, Format};
use legacy::{blob, fleet, persistent, points};
use std::path::Path;
use std::sync::Arc;

/// The client port: the native protocol, unless the first bytes show another one.
pub fn client_port(server: &Arc<Server>, site: &Arc<Site>) -> Port {
    let (persistent, native, site) = (server.clone(), server.clone(), site.clone());
    Port {
        format: &format::UNDECIDED,
        detect: vec![
            Box::new(move |client, bytes| http::detect(&site, client, bytes)),
            Box::new(move |client, bytes| persistent::detect(&persistent, client, bytes)),
        ],
        start: admitted(
            server,
            Box::new(move |client, batch| Box::new(native::Session::new(&native, client, batch.now))),
        ),
    }
}

/// A port for HTTP alone.
pub fn http_port(server: &Arc<Server>, site: &Arc<Site>) -> Port {
    let site = site.clone();
    let start: Start = Box::new(move |client, _| Box::new(Http::new(&site, client)));
    Port { format: &http::RESPONSES, detect: Vec::new(), start: admitted(server, start) }
}

/// What all HTTP connections share. Files of messages go to the data folder.
pub fn site(server: &Arc<Server>, web: &Web, data_dir: &Path) -> Arc<Site> {
    let native = server.clone();
    let lines: Start =
        Box::new(move |client, batch| Box::new(native::Session::new(&native, client, batch.now)));
    let files = (web.files > 0).then(|| Files::new(data_dir.join("files"), web.files as u64).into());
    Arc::new(Site { server: server.clone(), web: web.clone(), files, lines, sockets: Vec::new() })
}

/// The port of an older system, by its name. Its files go to the data folder.
pub fn legacy_port(name: &str, server: &Arc<Server>, data_dir: &Path) -> Option<Port> {
    let (shared, data_dir) = (server.clone(), data_dir.to_owned());
    let (format, start): (&'static Format, Start) = match name {
        "blob" => (&blob::FRAMED, Box::new(move |client, _| Box::new(blob::Blob::new(&shared, client)))),
        "points" => (&points::FORMAT, Box::new(move |client, batch| points::serve(&shared, client, batch))),
        "fleet" => {
            let fleet = fleet::Fleet::new(server.clone(), data_dir);
            (&fleet::FORMAT, Box::new(move |client, _| Box::new(fleet::Tester::new(&fleet, client))))
        }
        _ => return None,
    };
    let refusing = server.clone();
    // A web page can send HTTP requests to any port.
    let detect: Vec<Detect> = vec![Box::new(move |client, bytes| http::refuse(&refusing, client, bytes))];
    Some(Port { format, detect, start: admitted(server, start) })
}

/// Looks at each client before its protocol starts.
fn admitted(server: &Arc<Server>, start: Start) -> Start {
    let server = server.clone();
    Box::new(move |client, batch| {
        server.admit(client, batch);
        start(client, batch)
    })
}
