//! What is at which address: answers one request, or begins the stream that it asks for. Called by the connection for each
//! request, when it is known who sends it.

use super::commands::{self, Arguments};
use super::connect::{upgrade, Connect};
use super::files::{Download, Upload};
use super::ntfy::account;
use super::ntfy::message;
use super::ntfy::publication::{self, Publication};
use super::ntfy::stream::{self, Stream};
use super::problem::Problem;
use super::request::Request;
use super::response::{self, push_json, Response, TEXT};
use super::{metrics, openapi, web, Answered, Http, Site};
use crate::operations::{self, Asker, Call, ClientTask, Outcome};
use bytes::Bytes;
use hubbub_hub::Batch;
use hubbub_shared::access::{Kind, Right, Subject};
use hubbub_shared::command::{Command, Value, Verb, MAX_ARGS, VERBS};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::names::{channel_str, is_hubs_own};
use hubbub_shared::notification::Attachment;
use hubbub_shared::refusal::Refusal;
use hubbub_shared::reply::Reply;
use hubbub_shared::Op;
use serde_json::json;
use std::borrow::Cow;
use std::sync::Arc;

impl Http {
    /// Checks the channels in a request's path, before its body is buffered or parsed.
    pub(super) fn authorize_head(&self, request: &Request<'_>) -> Answered {
        let server = &self.site.server;
        let part = |at: usize| request.path.get(at).map(|part| &**part);
        match (request.method, part(0), part(1)) {
            _ if request.is_upload() => drop(self.authorize_upload(request)?),
            // Commands and the Matrix gateway name their channel in the body.
            (_, Some("v1"), _) => {}
            (_, Some("_matrix"), _) if request.path.len() == 4 => {}
            ("PUT" | "POST" | "DELETE", Some(topic), _)
            | ("GET", Some(topic), Some("publish" | "send" | "trigger")) => {
                self.caller.may(Right::Write, Kind::Channel, channel_str(topic)?, &server.access)?;
            }
            (_, Some(topics), _) => {
                operations::check_channel_count(
                    topics.split(',').count(),
                    server.hub.limits.max_subscriptions,
                )?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that the caller may write to the channel or person that an upload is for, and returns the channel.
    fn authorize_upload(&self, request: &Request<'_>) -> Result<Option<String>, Problem> {
        let usage = || Refusal::bad_argument("say what the file is for: ?for=CHANNEL or ?for=person:NAME");
        let Subject { kind, pattern } = request.in_query(&["for"]).ok_or_else(usage)?.parse()?;
        if kind == Kind::Service {
            return Err(usage().into());
        }
        self.authorize_file(kind, &pattern)?;
        Ok((kind == Kind::Channel).then(|| pattern.to_string()))
    }

    /// Checks that the caller may store a file for a channel or a person.
    fn authorize_file(&self, kind: Kind, name: &str) -> Answered {
        self.caller.may(Right::Write, kind, name, &self.site.server.access)?;
        // Replying to an inbox needs no write permission, so it must not store anything.
        if is_hubs_own(name) {
            return Err(Problem::new(40301, "files cannot be sent to inboxes; publish to a channel"));
        }
        Ok(())
    }

    /// Answers a request.
    pub(super) fn answer<'a>(
        &mut self,
        request: &Request<'a>,
        body: Cow<'a, [u8]>,
        site: &Arc<Site>,
        batch: &mut Batch,
    ) -> Answered {
        let path: Vec<&str> = request.path.iter().map(|part| &**part).collect();
        let kind = |name: &str| stream::KINDS.iter().find(|kind| kind.name == name);
        match (request.method, &path[..]) {
            ("OPTIONS", _) => {
                let headers = "Access-Control-Allow-Methods: GET, PUT, POST, PATCH, DELETE\r\n\
                               Access-Control-Allow-Headers: *, Authorization\r\nAccess-Control-Max-Age: 86400\r\n";
                self.respond(Response { headers, ..Response::ok(TEXT, b"") }, batch);
                Ok(())
            }
            ("PUT" | "POST", []) => self.publish(publication::read_json(request, &body)?, request, batch),
            ("GET", [] | [_]) if request.wants_websocket() => {
                // Many clients know only the port.
                let found =
                    site.sockets.iter().find(|(name, _)| path.first().is_none_or(|path| path == name));
                let (name, start) = found.ok_or_else(|| {
                    Problem::new(40401, "there is no such WebSocket; a channel's is at /CHANNEL/ws")
                })?;
                let head = upgrade(request, Some(name))?;
                batch.write(&self.client, 0, |out| out.extend_from_slice(&head));
                let inner = start(&self.client, batch);
                self.successor = Some(Box::new(Connect::of_bytes(site.server.clone(), &self.client, inner)));
                Ok(())
            }
            ("GET" | "HEAD", [] | [_]) if is_for_browser(request) => {
                self.send_file("index.html", request, batch)
            }
            ("GET" | "HEAD", ["static", name]) => self.send_file(name, request, batch),
            ("GET", ["_matrix", "push", "v1", "notify"]) => {
                self.respond(
                    Response::ok(response::JSON, b"{\"unifiedpush\":{\"gateway\":\"matrix\"}}\n"),
                    batch,
                );
                Ok(())
            }
            ("POST", ["_matrix", "push", "v1", "notify"]) => {
                match publication::from_matrix(&body, &self.url(request))? {
                    Ok(publication) => self.publish(publication, request, batch),
                    Err(key) => {
                        batch.write(&self.client, 0, |out| push_json(&json!({"rejected": [key]}), out));
                        Ok(())
                    }
                }
            }
            ("GET", ["openapi.json"]) => {
                let description = openapi::describe(&site.server.hub.name);
                batch.write(&self.client, 0, |out| push_json(&description, out));
                Ok(())
            }
            ("GET", ["metrics"] | ["v1", "stats"]) => {
                let stats = Command { verb: verb(Op::Stats), id: None, values: [None; MAX_ARGS] };
                let call = Call { server: &site.server, caller: &mut self.caller, command: &stats, batch };
                let Outcome::Reply(Reply::Stats(stats)) = operations::run(call)? else { return Ok(()) };
                if path.len() > 1 {
                    batch.write(&self.client, 0, |out| push_json(&account::Stats::from(*stats), out));
                    return Ok(());
                }
                let text = metrics::write(&stats, &site.server.hub.counters);
                self.respond(Response::ok(metrics::MEDIA_TYPE, text.as_bytes()), batch);
                Ok(())
            }
            ("GET", ["v1", "connect"]) => {
                let head = upgrade(request, None)?;
                batch.write(&self.client, 0, |out| out.extend_from_slice(&head));
                let lines = (site.lines)(&self.client, batch);
                self.successor = Some(Box::new(Connect::of_lines(site.server.clone(), &self.client, lines)));
                Ok(())
            }
            ("GET", ["v1", name @ ("health" | "version" | "account")]) => {
                let answer = account::describe(name, &self.caller, &site.server);
                batch.write(&self.client, 0, |out| push_json(&answer, out));
                Ok(())
            }
            ("POST", ["v1", "account", "token"]) => {
                let arguments = account::token(&self.caller, &body)?;
                self.run(verb(Op::Token), request, arguments.as_bytes(), batch)
            }
            _ if request.is_upload() => {
                let name = request.parameter(publication::names("filename")).unwrap_or_default();
                let channel = self.authorize_upload(request)?;
                if let Some(attachment) = self.store_file(&name, channel, &body, 0, request, batch)? {
                    batch.write(&self.client, 0, |out| push_json(&json!({"attachment": attachment}), out));
                }
                Ok(())
            }
            (_, ["v1", name]) => self.run(commands::find(name)?, request, &body, batch),
            (_, ["v1", ..]) => Err(Problem::new(40401, "there is no such page")),
            ("GET", ["file", name]) => {
                let files =
                    site.files.clone().ok_or_else(|| Problem::new(40401, "this server keeps no files"))?;
                site.server.admit_public(&self.client, batch.now.instant)?;
                self.successor = Some(Box::new(Download::start(&site.server, &self.client, files, name)));
                Ok(())
            }
            ("GET", [topics, "auth"]) => {
                for topic in topics.split(',') {
                    self.caller.may(Right::Read, Kind::Channel, topic, &site.server.access)?;
                }
                self.respond(Response::ok(response::JSON, b"{\"success\":true}\n"), batch);
                Ok(())
            }
            ("GET", [topics, name]) if kind(name).is_some() => {
                let (Some(kind), server) = (kind(name), &site.server) else { return Ok(()) };
                let upgrade = (kind.name == "ws").then(|| upgrade(request, None)).transpose()?;
                let stream =
                    Stream::start(server, &self.caller, kind, topics, request, upgrade.as_deref(), batch)?;
                self.successor = Some(Box::new(stream));
                Ok(())
            }
            ("GET", [topic, "publish" | "send" | "trigger"]) | ("PUT" | "POST", [topic]) => {
                let topic = Cow::Owned((*topic).to_owned());
                self.publish(publication::read(topic, request, body)?, request, batch)
            }
            ("GET", [_]) if request.is_on(&["up", "unifiedpush"]) => {
                self.respond(Response::ok(response::JSON, b"{\"unifiedpush\":{\"version\":1}}\n"), batch);
                Ok(())
            }
            ("GET" | "HEAD", [] | [_]) => {
                let text = format!("{WELCOME}{}\n", site.server.hub.name);
                let is_head = request.method == "HEAD";
                batch.write(&self.client, 0, |out| Response::ok(TEXT, text.as_bytes()).push(is_head, out));
                Ok(())
            }
            ("PUT" | "POST", [topic, sequence]) => {
                let mut publication = publication::read(Cow::Owned((*topic).to_owned()), request, body)?;
                let sequence = publication::check_sequence(sequence)?;
                publication.headers.set("sequence", sequence);
                self.publish(publication, request, batch)
            }
            ("DELETE", [topic, sequence]) => self.delete(topic, sequence, batch),
            ("PUT" | "POST", [topic, sequence, "clear" | "read"]) => {
                self.publish(publication::about(topic, "message_clear", sequence)?, request, batch)
            }
            _ => Err(Problem::new(40401, "there is no such page")),
        }
    }

    /// Sends a file of the web client.
    fn send_file(&self, name: &str, request: &Request<'_>, batch: &mut Batch) -> Answered {
        let file = web::find(name).ok_or_else(|| Problem::new(40401, "there is no such file"))?;
        let (known, is_head) = (request.header("if-none-match"), request.method == "HEAD");
        batch.write(&self.client, 0, |out| file.push(known, is_head, out));
        Ok(())
    }

    /// Publishes a message, now or later. The response repeats it.
    fn publish(
        &mut self,
        publication: Publication<'_>,
        request: &Request<'_>,
        batch: &mut Batch,
    ) -> Answered {
        let server = self.site.server.clone();
        let Publication { channel, text, mut headers, at, file, reply } = publication;
        let is_prepaid = file.is_some();
        if let Some((name, bytes)) = file {
            let channel = server.authorize(&self.caller, &channel, batch.now)?.name().to_owned();
            self.authorize_file(Kind::Channel, &channel)?;
            let message_bytes = text.len() + headers.bytes();
            let Some(kept) = self.store_file(&name, Some(channel), &bytes, message_bytes, request, batch)?
            else {
                return Ok(());
            };
            headers.set("attachment", &serde_json::to_string(&kept).unwrap_or_default());
        }
        let key = headers.get("sequence");
        let about = reply.map_or_else(|| describe(&channel, &headers, &text), str::to_owned);
        let arguments = [
            ("channel", Some(Value::Text(&channel))),
            ("key", key.as_deref().map(Value::Text)),
            ("at", at.as_deref().map(Value::Text)),
            ("data", Some(Value::Text(&text))),
            ("headers", headers.as_json().map(Value::Json)),
        ];
        let command = ntfy_command(if at.is_some() { Op::Schedule } else { Op::Publish }, &about, &arguments);
        // A message with a file was charged before the file was written.
        let rate = self.caller.rate.take_if(|_| is_prepaid);
        let outcome = if at.is_some() {
            let call = Call { server: &server, caller: &mut self.caller, command: &command, batch };
            operations::schedule_notification(call)
        } else {
            operations::publish_one(&server, &self.caller, &command, batch)
        };
        if is_prepaid {
            self.caller.rate = rate;
        }
        self.ongoing.settle(&self.client, command.id, outcome?, &server, batch);
        Ok(())
    }

    /// Cancels the scheduled message with a sequence id, and tells subscribers to remove the notification that has it.
    fn delete(&mut self, topic: &str, sequence: &str, batch: &mut Batch) -> Answered {
        let server = self.site.server.clone();
        let Publication { channel, text, headers, .. } =
            publication::about(topic, "message_delete", sequence)?;
        let about = describe(&channel, &headers, &text);

        let asker = Asker { server: &server, caller: &self.caller, id: Some(&about), batch };
        let outcome =
            operations::cancel_notification(asker, topic, sequence, move |asker, was_only_scheduled| {
                if was_only_scheduled {
                    return operations::done("");
                }
                let arguments = [
                    ("channel", Some(Value::Text(&channel))),
                    ("data", Some(Value::Text(&text))),
                    ("headers", headers.as_json().map(Value::Json)),
                ];
                let command = ntfy_command(Op::Publish, asker.id.unwrap_or_default(), &arguments);
                operations::publish_one(asker.server, asker.caller, &command, asker.batch)
            })?;
        self.ongoing.settle(&self.client, Some(&about), outcome, &server, batch);
        Ok(())
    }

    /// The address at which the sender of a request reaches the hub.
    fn url(&self, request: &Request<'_>) -> String {
        if let Some(url) = &self.site.web.base_url {
            return url.clone();
        }
        let is_encrypted = self.client.stream().is_some_and(|stream| stream.is_encrypted())
            || request.header("x-forwarded-proto") == Some("https");
        let scheme = if is_encrypted { "https" } else { "http" };
        format!("{scheme}://{}", request.header("host").unwrap_or_default())
    }

    /// Charges a file and the `message_bytes` that accompany it to the caller's rate limit, and stores the file.
    ///
    /// Returns `None` while it is being written. The connection then handles the same request again.
    fn store_file(
        &mut self,
        name: &str,
        channel: Option<String>,
        bytes: &[u8],
        message_bytes: usize,
        request: &Request<'_>,
        batch: &Batch,
    ) -> Result<Option<Attachment>, Problem> {
        let Site { server, files, .. } = &*self.site;
        server.engine()?;
        let files = files.clone().ok_or_else(|| Problem::new(40014, "this server takes no files"))?;
        if let Some(upload) = self.upload.take() {
            return match upload.take() {
                Some(kept) => kept.map(Some),
                None => {
                    self.upload = Some(upload);
                    Ok(None)
                }
            };
        }
        if bytes.len() > files.budget {
            return Err(Problem::new(41301, format!("this server has {} bytes for files", files.budget)));
        }
        self.caller.spend(1, || name.len() + bytes.len() + message_bytes, batch.now)?;
        let upload = Upload {
            name: name.to_owned(),
            channel,
            content: Bytes::copy_from_slice(bytes),
            base_url: self.url(request),
            tenant: self.client.tenant(),
        };
        self.upload = Some(ClientTask::spawn(&self.client, upload.store(files)));
        Ok(None)
    }

    /// Runs a command of the hub. Its reply is the response.
    fn run(
        &mut self,
        verb: &'static Verb,
        request: &Request<'_>,
        body: &[u8],
        batch: &mut Batch,
    ) -> Answered {
        let arguments = Arguments::read(verb, request, body)?;
        self.call(&arguments.command(verb)?, batch)
    }

    fn call(&mut self, command: &Command<'_>, batch: &mut Batch) -> Answered {
        let server = self.site.server.clone();
        let outcome = match command.verb.op {
            Op::Publish => operations::publish_one(&server, &self.caller, command, batch)?,
            _ => operations::run(Call { server: &server, caller: &mut self.caller, command, batch })?,
        };
        self.ongoing.settle(&self.client, command.id, outcome, &server, batch);
        Ok(())
    }
}

/// What programs get where browsers get the web client.
const WELCOME: &str = "This is a Hubbub hub.\n\n  \
    curl -d 'disk full' HOST/ops      publish to the channel ops\n  \
    curl -N HOST/ops/json             receive its messages, also as sse, raw and ws\n  \
    curl HOST/v1/channels             any command; /openapi.json lists them\n\nIts name is ";

fn verb(op: Op) -> &'static Verb {
    VERBS.iter().find(|verb| verb.op == op).expect("every command is in the table")
}

/// Builds a command from those arguments that its verb has. `about` is the result of [`describe`].
fn ntfy_command<'a>(op: Op, about: &'a str, arguments: &[(&str, Option<Value<'a>>)]) -> Command<'a> {
    let mut command = Command { verb: verb(op), id: Some(about), values: [None; MAX_ARGS] };
    for (name, value) in arguments {
        if let Some(at) = command.verb.args.iter().position(|arg| arg.name == *name) {
            command.values[at] = *value;
        }
    }
    command
}

/// Returns the fields of ntfy's response that follow the id and the time.
fn describe(channel: &str, headers: &Headers<'_>, text: &str) -> String {
    let mut about = Vec::new();
    message::push_about(channel, headers, Payload::Text(text), &mut about);
    String::from_utf8(about).unwrap_or_default()
}

/// Whether a browser asks for a page to show: the web client, in any channel.
fn is_for_browser(request: &Request<'_>) -> bool {
    let is_file = request.path.first().is_some_and(|name| ["metrics", "openapi.json"].contains(&&**name));
    !is_file && request.header("accept").is_some_and(|kinds| kinds.contains("text/html"))
}
