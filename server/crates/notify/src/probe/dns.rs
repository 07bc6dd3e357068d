//! Probes of DNS: their addresses (RFC 4501), and their queries (RFC 1035).

use super::check::{RunningCheck, resolve};
use super::error::{CheckError, LocalError, is_exhaustion};
use crate::Invalid;
use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name, ParsedName};
use domain::rdata::AllRecordData;
use hubbub_shared::encoding::lossy;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use url::{Host, Url};

const PORT: u16 = 53;
/// The size of the buffer for a datagram. It should have at most 512 bytes, but some have more.
const DATAGRAM_BYTES: usize = 4096;

type RecordData<'a> = AllRecordData<&'a [u8], ParsedName<&'a [u8]>>;

/// Returns the canonical form of a `dns:` address. Without a path, as in `dns://example.org`, the
/// host is the name to look up.
pub(super) fn normalize(text: &str) -> Result<Url, Invalid> {
    let url = Url::parse(text).map_err(|error| invalid(&format!("is invalid ({error})")))?;
    if url.authority().contains('@') || url.fragment().is_some() || url.port() == Some(0) {
        return Err(invalid("cannot have a user, a fragment or the port 0"));
    }
    let (server, name) = match (url.host_str(), url.path().trim_start_matches('/')) {
        (Some(host), "") if url.port().is_none() => (None, host),
        (host, name) => (host, name),
    };
    let name = match Host::parse(name.strip_suffix('.').unwrap_or(name)) {
        Ok(Host::Domain(name)) if Name::vec_from_str(&name).is_ok() => name,
        _ => return Err(invalid("needs a name to look up")),
    };
    let server = match server.map(Host::parse) {
        None => String::new(),
        Some(Err(error)) => return Err(invalid(&format!("is invalid ({error})"))),
        Some(Ok(host)) => match url.port() {
            None | Some(PORT) => format!("//{host}/"),
            Some(port) => format!("//{host}:{port}/"),
        },
    };
    let query = match record_type(&url)? {
        Rtype::A => String::new(),
        kind => format!("?type={kind}"),
    };
    Url::parse(&format!("dns:{server}{name}{query}")).map_err(|_| invalid("is invalid"))
}

/// Returns the type of record that the query of `url` asks for.
fn record_type(url: &Url) -> Result<Rtype, Invalid> {
    let mut kind = Rtype::A;
    let query = url.query().unwrap_or_default().to_ascii_uppercase();
    for element in query.split_terminator([';', '&']) {
        match element.split_once('=') {
            Some(("CLASS", "IN" | "1")) => {}
            Some(("TYPE", value)) => {
                let parsed = value.parse().map(Rtype::from_int).or(value.parse());
                // These stand for zone transfers and the like (RFC 6895, section 3.1).
                let is_data = |kind: &Rtype| !matches!(kind.to_int(), 0 | 41 | 128..=255);
                kind = (parsed.ok().filter(is_data))
                    .ok_or_else(|| invalid("needs a type such as A, AAAA, MX, NS or TXT"))?;
            }
            _ => return Err(invalid("can have only a type after its ?")),
        }
    }
    Ok(kind)
}

fn invalid(problem: &str) -> Invalid {
    Invalid(format!(
        "the address {problem}; use dns:example.org to ask the hub's name server, or \
         dns://192.168.1.1/example.org?type=MX to ask another"
    ))
}

impl RunningCheck<'_> {
    /// Asks the name server of a [normalized](normalize) `url`, or else those of the system. Fails
    /// unless the answer has a record of the type.
    pub(super) fn query(&mut self, url: &Url) -> Result<(), CheckError> {
        let name = url.path().trim_start_matches('/').to_owned();
        let kind = record_type(url).map_err(|_| CheckError::InvalidAddress)?;
        let query = build_query(&name, kind).ok_or(CheckError::InvalidAddress)?;
        let mut servers = match url.host() {
            Some(_) => resolve(url, PORT)?,
            None => system_servers()?,
        };

        let response = loop {
            let exchange = self.exchange_dns(&servers, query.as_slice());
            let (response, server) = exchange.map_err(|error| self.classify(error))?;
            servers.retain(|other| (other.ip(), other.port()) != (server.ip(), server.port()));
            // Like the system's resolver, ask the next of its servers if one cannot answer.
            if url.has_host() || servers.is_empty() || !is_inability(&response) {
                break response;
            }
        };
        let response = Message::from_octets(response.as_slice()).map_err(|_| CheckError::NotDns)?;
        // A response with an error need not repeat the question.
        let header = response.header();
        if !header.qr() || header.id() != query.header().id() {
            return Err(CheckError::NotDns);
        }
        match header.rcode() {
            Rcode::NOERROR if response.is_answer(&query) => {}
            Rcode::NOERROR => return Err(CheckError::NotDns),
            Rcode::NXDOMAIN => return Err(CheckError::NoSuchName(name)),
            Rcode::SERVFAIL => return Err(CheckError::ServerFailure(name)),
            Rcode::REFUSED => return Err(CheckError::QueryRefused(name)),
            code => return Err(CheckError::DnsError(code)),
        }

        let answers = answers(&response, kind).ok_or(CheckError::NotDns)?;
        if answers.is_empty() {
            return Err(CheckError::NoRecord { name, kind });
        }
        self.outcome.answers = Some(answers);
        Ok(())
    }

    /// Returns the first response to `query`, and its server. If it does not fit a datagram, asks
    /// again over TCP.
    fn exchange_dns(
        &self,
        servers: &[SocketAddr],
        query: &[u8],
    ) -> io::Result<(Vec<u8>, SocketAddr)> {
        let socket = self.dialer.ask(servers, query)?;
        let mut response = vec![0; DATAGRAM_BYTES];
        let (len, server) = socket.recv_from(&mut response)?;
        response.truncate(len);
        drop(socket);
        if !Message::from_slice(&response).is_ok_and(|message| message.header().tc()) {
            return Ok((response, server));
        }

        let mut stream = self.dialer.connect(&[server])?;
        stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat())?;
        let mut len = [0; 2];
        stream.read_exact(&mut len)?;
        response.resize(u16::from_be_bytes(len).into(), 0);
        stream.read_exact(&mut response)?;
        Ok((response, server))
    }
}

/// Returns `true` if a response is about its server, and not about the name.
fn is_inability(response: &[u8]) -> bool {
    let code = Message::from_slice(response).map(|message| message.header().rcode());
    matches!(code, Ok(Rcode::SERVFAIL | Rcode::REFUSED | Rcode::NOTIMP))
}

/// Returns the name servers of resolv.conf(5). The file is read each time, because DHCP changes it.
fn system_servers() -> Result<Vec<SocketAddr>, LocalError> {
    let text = match fs::read("/etc/resolv.conf") {
        Err(error) if is_exhaustion(&error) => return Err(error.into()),
        result => result.unwrap_or_default(),
    };
    let (config, _) = resolv_conf::Config::parse_with_errors(&text);
    let servers = config.get_nameservers_or_local().into_iter();
    // The system's resolver knows the interface in a link-local address such as `fe80::1%eth0`.
    let addresses = servers.flat_map(|ip| (ip.to_string(), PORT).to_socket_addrs());
    Ok(addresses.flatten().collect())
}

/// Returns a recursive query. It has no EDNS, on which some routers choke.
fn build_query(name: &str, kind: Rtype) -> Option<Message<Vec<u8>>> {
    let mut id = [0; 2];
    aws_lc_rs::rand::fill(&mut id).ok()?;
    let mut query = MessageBuilder::new_vec().question();
    query.header_mut().set_id(u16::from_ne_bytes(id));
    query.header_mut().set_rd(true);
    query.push((Name::vec_from_str(name).ok()?, kind)).ok()?;
    Some(query.into_message())
}

/// Returns the sorted texts of the records of one `kind`, and so not the aliases that lead to them.
/// Returns `None` if the response is malformed.
fn answers(response: &Message<&[u8]>, kind: Rtype) -> Option<Vec<String>> {
    let mut answers = Vec::new();
    for record in response.answer().ok()? {
        let record = record.ok()?;
        if record.rtype() == kind {
            answers.push(to_text(record.to_any_record().ok()?.data()));
        }
    }
    answers.sort();
    answers.dedup();
    Some(answers)
}

/// Returns a record's data as in a zone file, but in the form that people compare it with: a text
/// is unquoted and in one piece, and a name is in lowercase and has no trailing dot.
fn to_text(data: &RecordData<'_>) -> String {
    use AllRecordData::{Cname, Mx, Ns, Ptr, Soa, Srv, Txt};
    match data {
        Txt(text) => lossy::decode(&text.text::<Vec<u8>>()).into_owned(),
        Cname(_) | Mx(_) | Ns(_) | Ptr(_) | Soa(_) | Srv(_) => {
            let text = data.to_string().to_ascii_lowercase();
            let words = text
                .split(' ')
                .map(|word| match word.trim_end_matches('.') {
                    // The root, as in the MX record of a domain without mail.
                    "" => ".",
                    word => word,
                });
            Vec::from_iter(words).join(" ")
        }
        _ => data.to_string(),
    }
}
