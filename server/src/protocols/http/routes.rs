//! The handlers of all addresses.

use super::body::Body;
use super::commands::{self, Arguments};
use super::connect::{upgrade, Connect};
use super::files::{self, NewFile};
use super::ntfy::publication::{self, Draft, Publication, MAX_TEXT};
use super::ntfy::stream::{self, Subscribe};
use super::ntfy::{account, message};
use super::problem::Problem;
use super::request::{Request, MAX_HEAD};
use super::response::{self, Response, ResponseExt, JSON, REPLIES, TEXT};
use super::session::{Session, Site};
use super::{metrics, openapi, web};
use crate::engine::attachments::RETENTION_MS;
use crate::net::connection::{answered, Protocol};
use crate::operations::{self, Asker, Call, Outcome, Slow};
use crate::rt;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use hubbub_hub::{Batch, Now, Reach};
use hubbub_shared::access::{Kind, Right, Subject};
use hubbub_shared::command::{Command, Value, Verb, MAX_ARGS, VERBS};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::names::channel_str;
use hubbub_shared::refusal::Refusal;
use hubbub_shared::reply::{Reply, StatsReply};
use hubbub_shared::Op;
use hyper::body::Incoming;
use hyper::{header, StatusCode};
use serde_json::json;

/// From this many bytes on, parsing a body is long work. A guess at a tenth of a millisecond.
const BULKY: usize = 32 << 10;

impl Session {
    /// Answers one request.
    pub(super) async fn handle(&mut self, request: hyper::Request<Incoming>) -> Response {
        let (parts, incoming) = request.into_parts();
        self.is_bulky = false;
        let (mut body, mut is_last) = (Body::new(incoming, &self.client, &self.activity), true);
        let result = async {
            let request = Request::new(&parts)?;
            self.admit(&request).await?;
            let result = self.serve(&request, &mut body).await;
            if result.is_err() && request.header("expect").is_none() {
                // A short body is skipped, so that the connection stays usable.
                body.skip(MAX_HEAD.min(self.max_body())).await;
            }
            is_last = !body.is_received();
            result
        }
        .await;
        self.activity.lock().awaits_head = true;

        let mut response = result.unwrap_or_else(|problem| {
            self.site.server.hub.counters.refusals.add(1);
            response::problem(&problem)
        });
        // A stream ends with its connection.
        is_last |= self.completion.is_none() && *self.client.format() != REPLIES;
        if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response = response.with(header::CONNECTION, "close");
        } else if !is_last && self.completion.is_none() {
            self.release();
        }
        // Any page may read what `origin` has let it ask for. No browser may take the untrusted text for a script or a page.
        response
            .with(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")
            .with(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
    }

    /// Authorizes a request, and runs its handler.
    async fn serve(&mut self, request: &Request<'_>, body: &mut Body) -> Result<Response, Problem> {
        self.authorize_head(request)?;
        let path: Vec<&str> = request.path.iter().map(|part| &**part).collect();
        let (topic, sequence) = match (request.method, &path[..]) {
            _ if request.is_upload() => return Box::pin(self.upload(request, body)).await,
            ("PUT" | "POST", &[topic]) if topic != "v1" => (topic, None),
            ("PUT" | "POST", &[topic, sequence]) if topic != "v1" => (topic, Some(sequence)),
            ("GET", &[topic, "publish" | "send" | "trigger"])
                if !["v1", "static", "file"].contains(&topic) =>
            {
                if request.is_head {
                    return Err(Problem::new(40500, "a HEAD request cannot publish"));
                }
                (topic, None)
            }
            _ => return Box::pin(self.route(&path, request, body)).await,
        };

        let mut draft = Draft::new(topic, request);
        let bytes = if self.site.files.is_some() && draft.may_be_file() {
            self.read_text(body).await?
        } else {
            Some(self.read(body).await?)
        };
        draft.set_body(bytes.as_deref());
        let mut publication = self.complete(draft).await?;
        if let Some(sequence) = sequence {
            publication.headers.set("sequence", publication::check_sequence(sequence)?);
        }
        self.publish(publication, request, body).await
    }

    fn max_body(&self) -> usize {
        self.site.server.limits_of(&self.caller).max_frame
    }

    /// Reads a whole body.
    async fn read(&mut self, body: &mut Body) -> Result<Bytes, Problem> {
        let bytes = body.peek_all(self.max_body()).await;
        self.after_read(bytes).await
    }

    /// Reads a body, unless it is too long for a text.
    async fn read_text(&mut self, body: &mut Body) -> Result<Option<Bytes>, Problem> {
        if body.known_length() > MAX_TEXT {
            return Ok(None);
        }
        let start = body.peek(MAX_TEXT + 1).await;
        Ok(Some(self.after_read(start).await?).filter(|bytes| bytes.len() <= MAX_TEXT))
    }

    /// Catches up with what has happened to the client during a read, and waits for a turn to parse the bytes.
    async fn after_read(&mut self, bytes: Result<Bytes, Problem>) -> Result<Bytes, Problem> {
        self.require_open()?;
        let bytes = bytes?;
        self.is_bulky = bytes.len() >= BULKY;
        if self.is_bulky {
            rt::turn_of_long_work().await;
        }
        self.caller.refresh();
        Ok(bytes)
    }

    /// Checks the channels in a request's path, before its body is buffered or parsed.
    fn authorize_head(&self, request: &Request<'_>) -> Result<(), Problem> {
        let server = &self.site.server;
        let part = |at: usize| request.path.get(at).map(|part| &**part);
        match (request.method, part(0), part(1)) {
            // Commands, uploads and the Matrix gateway name their channel elsewhere.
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

    /// Stores a file for the channel or person in the query, without publishing a message.
    async fn upload(&mut self, request: &Request<'_>, body: &mut Body) -> Result<Response, Problem> {
        let usage = || Refusal::bad_argument("say what the file is for: ?for=CHANNEL or ?for=person:NAME");
        let Subject { kind, pattern } = request.in_query(&["for"]).ok_or_else(usage)?.parse()?;
        if kind == Kind::Service {
            return Err(usage().into());
        }
        let name = request.parameter(publication::names("filename")).unwrap_or_default();
        let file = NewFile { name: &name, kind, subject: &pattern, message_bytes: 0 };
        Ok(response::json(&files::Uploaded { attachment: self.store_file(file, request, body).await? }))
    }

    /// Answers a request whose body is never a file.
    async fn route(
        &mut self,
        path: &[&str],
        request: &Request<'_>,
        source: &mut Body,
    ) -> Result<Response, Problem> {
        let (site, body) = (self.site.clone(), &self.read(source).await?);
        let not_found = || Problem::new(40401, "there is no such page");
        let publication = match (request.method, path) {
            ("PUT" | "POST", []) => self.complete(Draft::from_json(request, body)?).await?,
            ("POST", ["_matrix", "push", "v1", "notify"]) => {
                match publication::from_matrix(body, &self.url(request))? {
                    Ok(publication) => publication,
                    Err(key) => return Ok(response::json(&json!({"rejected": [key]}))),
                }
            }
            ("OPTIONS", _) => {
                return Ok(response::empty(StatusCode::OK)
                    .with(header::ACCESS_CONTROL_ALLOW_METHODS, "GET, PUT, POST, PATCH, DELETE")
                    .with(header::ACCESS_CONTROL_ALLOW_HEADERS, "*, Authorization")
                    .with(header::ACCESS_CONTROL_MAX_AGE, "86400"))
            }
            (_, ["v1", rest @ ..]) if request.method != "GET" || !rest.is_empty() => {
                return Box::pin(self.route_api(rest, request, body)).await
            }
            ("GET", _) => return Box::pin(self.route_get(&site, path, request)).await?.ok_or_else(not_found),
            ("PUT" | "POST", [topic, sequence, "clear" | "read"]) => {
                publication::about(topic, "message_clear", sequence)?
            }
            ("DELETE", [topic, sequence]) => return Box::pin(self.delete(topic, sequence)).await,
            _ => return Err(not_found()),
        };
        self.publish(publication, request, source).await
    }

    /// Answers a request below `/v1`.
    async fn route_api(
        &mut self,
        path: &[&str],
        request: &Request<'_>,
        body: &Bytes,
    ) -> Result<Response, Problem> {
        match (request.method, path) {
            ("GET", ["stats"]) => Ok(response::json(&account::Stats::from(self.stats().await?))),
            ("GET", ["connect"]) => {
                let response = upgrade(request, None)?;
                self.switch(true, |Session { site, client, .. }, batch| {
                    let lines = (site.lines)(client, batch);
                    Ok(Box::new(Connect::of_lines(site.server.clone(), client, lines)))
                })
                .await?;
                Ok(response)
            }
            ("GET", ["health"]) => Ok(response::json(&account::Health::of(&self.site.server))),
            ("GET", ["version"]) => Ok(response::json(&account::VERSION)),
            ("GET", ["account"]) => {
                Ok(response::json(&account::Account::of(&self.caller, &self.site.server)))
            }
            ("POST", ["account", "token"]) => {
                let arguments = account::token(&self.caller, body)?;
                self.run(verb(Op::Token), request, arguments.as_bytes()).await
            }
            (_, [name]) => self.run(commands::find(name)?, request, body).await,
            _ => Err(Problem::new(40401, "there is no such page")),
        }
    }

    /// Answers a `GET` or `HEAD` request outside of `/v1`. Returns `None` if there is nothing at that address.
    async fn route_get(
        &mut self,
        site: &Site,
        path: &[&str],
        request: &Request<'_>,
    ) -> Result<Option<Response>, Problem> {
        let server = &site.server;
        let response = match path {
            [] | [_] if request.wants_websocket() => {
                // Many clients know only the port.
                let found =
                    site.sockets.iter().find(|(name, _)| path.first().is_none_or(|path| path == name));
                let (name, start) = found.ok_or_else(|| {
                    Problem::new(40401, "there is no such WebSocket; a channel's is at /CHANNEL/ws")
                })?;
                let response = upgrade(request, Some(name))?;
                self.switch(true, |Session { client, .. }, batch| {
                    Ok(Box::new(Connect::of_bytes(server.clone(), client, start(client, batch))))
                })
                .await?;
                response
            }
            ["openapi.json"] => response::ok(JSON, openapi::document().await),
            ["metrics"] => {
                let stats = self.stats().await?;
                let scrape = site.metrics.scrape(server, &stats, self.client.tenant().id);
                response::ok(metrics::MEDIA_TYPE, self.wait_for(scrape).await)
            }
            [_] if request.is_on(&["up", "unifiedpush"]) => {
                response::ok(JSON, "{\"unifiedpush\":{\"version\":1}}\n")
            }
            // A browser gets the web client, in any channel.
            [] | [_] if request.header("accept").is_some_and(|types| types.contains("text/html")) => {
                return Ok(web::respond("index.html", request).await)
            }
            [] | [_] => response::ok(TEXT, format!("{WELCOME}{}\n", server.hub.name)),
            ["static", file @ ..] => return Ok(web::respond(&file.join("/"), request).await),
            ["_matrix", "push", "v1", "notify"] => {
                response::ok(JSON, "{\"unifiedpush\":{\"gateway\":\"matrix\"}}\n")
            }
            ["file", name] => {
                let files =
                    site.files.clone().ok_or_else(|| Problem::new(40401, "this server keeps no files"))?;
                server.admit_public(&self.client, Now::read().instant)?;
                let file = self.wait_for(files.find((*name).to_owned(), self.client.tenant().id)).await?;
                let file = file.ok_or_else(|| Problem::new(40401, "there is no such file"))?;
                files::download(files, name, file, request, self)?
            }
            [topics, "auth"] => {
                for topic in topics.split(',') {
                    self.caller.may(Right::Read, Kind::Channel, topic, &server.access)?;
                }
                response::json(&account::Authorized { success: true })
            }
            [topics, name] => match stream::KINDS.iter().find(|kind| kind.name == *name) {
                Some(kind) => self.subscribe(kind, topics, request).await?,
                None => return Ok(None),
            },
            _ => return Ok(None),
        };
        Ok(Some(response))
    }

    /// Answers with a stream of messages.
    async fn subscribe(
        &mut self,
        kind: &'static stream::Kind,
        topics: &str,
        request: &Request<'_>,
    ) -> Result<Response, Problem> {
        let server = self.site.server.clone();
        let upgrade = (kind.name == "ws").then(|| upgrade(request, None)).transpose()?;
        let mut subscribe = Subscribe::read(&server, &self.client, kind, topics, request)?;
        if subscribe.reads_history_only() {
            // The status is the only failure that all clients understand.
            self.wait_for(operations::check_database(&server, &self.caller)).await?;
        }
        if let Some(patterns) = subscribe.wants_scheduled(request) {
            subscribe.add_scheduled(
                &self.wait_for(operations::scheduled_in(&server, &self.caller, patterns)).await?,
            );
        }

        let is_poll = subscribe.is_poll();
        let start = |this: &mut Session, batch: &mut Batch| -> Result<Box<dyn Protocol>, Problem> {
            Ok(Box::new(subscribe.start(&server, &this.client, batch)?))
        };
        if let Some(response) = upgrade {
            self.switch(true, start).await?;
            return Ok(response);
        }

        let pipe = self.pipe.clone();
        let body = futures::stream::poll_fn(move |context| pipe.poll_take(context)).map_ok(Bytes::from);
        let response = if request.is_head {
            response::stream(kind.media_type, body)
        } else if is_poll {
            response::stream(kind.media_type, body.take_until(self.begin_poll(start).await?))
        } else {
            self.switch(false, start).await?;
            response::stream(kind.media_type, body)
        };
        // nginx would hold messages back without the last header.
        Ok(response.with(header::CACHE_CONTROL, "no-cache").with("x-accel-buffering", "no"))
    }

    /// Returns this server's counters, if the caller may see them.
    async fn stats(&mut self) -> Result<StatsReply, Problem> {
        let command = Command { verb: verb(Op::Stats), id: None, values: [None; MAX_ARGS] };
        self.in_batch(|Session { site, caller, .. }, batch| {
            match operations::run(Call { server: &site.server, caller, command: &command, batch })? {
                Outcome::Reply(Reply::Stats(stats)) => Ok(*stats),
                _ => Err(Problem::new(50001, "the counters are not available")),
            }
        })
        .await
    }

    /// Renders the templates of a draft on the worker thread, and validates it.
    async fn complete<'a>(&self, mut draft: Draft<'_, 'a>) -> Result<Publication<'a>, Problem> {
        if let Some(job) = draft.take_template() {
            let server = &self.site.server;
            // A JSON body names its channel, so `authorize_head` has not seen it.
            self.caller.may(Right::Write, Kind::Channel, channel_str(&draft.channel)?, &server.access)?;
            let rendering = Slow::start(&server.templates, &self.client, move || job.render())?;
            answered(&self.client, || !self.client.is_waiting()).await;
            let rendered =
                rendering.take().ok_or_else(|| Problem::new(50001, "the template was not rendered"))?;
            draft.set_rendered(rendered?);
        }
        draft.finish()
    }

    /// Publishes a message, now or later. The response repeats it. A file in the publication is the request's `body`.
    async fn publish(
        &mut self,
        publication: Publication<'_>,
        request: &Request<'_>,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let Publication { channel, text, mut headers, due, is_transient, filename, reply } = publication;
        let reach = if is_transient { Reach::Live } else { Reach::Cluster };
        let mut file = None;
        if let Some(name) = &filename {
            if due.as_ref().is_some_and(|due| due.at_ms >= Now::read().unix_ms + RETENTION_MS) {
                return Err(Problem::new(
                    40015,
                    "the file would expire before the message is published; files last 7 days",
                ));
            }
            let grant = self.site.server.authorize(&self.caller, &channel, Now::read())?;
            let message_bytes = text.len() + headers.bytes();
            let new = NewFile { name, kind: Kind::Channel, subject: grant.name(), message_bytes };
            let stored = file.insert(Box::pin(self.store_file(new, request, body)).await?);
            headers.set("attachment", &serde_json::to_string(stored).unwrap_or_default());
        }
        let key = headers.get("sequence");
        let about = reply.map_or_else(|| describe(&channel, &headers, &text), str::to_owned);

        let published = self.execute(Some(&about), |server, caller, batch| {
            let arguments = [
                ("channel", Some(Value::Text(&channel))),
                ("key", key.as_deref().map(Value::Text)),
                ("data", Some(Value::Text(&text))),
                ("headers", headers.as_json().map(Value::Json)),
            ];
            let command =
                ntfy_command(if due.is_some() { Op::Schedule } else { Op::Publish }, &about, &arguments);
            if file.is_some() {
                // It was charged before the file was written. The next batch restores the rate limiter.
                caller.rate = None;
            }
            match due {
                Some(due) => {
                    operations::schedule_notification(Call { server, caller, command: &command, batch }, due)
                }
                None => operations::publish_one(server, caller, &command, reach, batch),
            }
        });
        let result = published.await;

        // After any other failure, the message may have been delivered.
        let status =
            result.as_ref().map_or_else(Problem::status, |response| response.status().as_u16().into());
        if let Some(file) = file.filter(|_| (400..500).contains(&status)) {
            self.discard_file(&file);
        }
        result
    }

    /// Cancels the scheduled message with a sequence id, and tells subscribers to remove the notification that has it.
    async fn delete(&mut self, topic: &str, sequence: &str) -> Result<Response, Problem> {
        let Publication { channel, text, headers, .. } =
            publication::about(topic, "message_delete", sequence)?;
        let about = describe(&channel, &headers, &text);
        let publish = move |asker: Asker<'_>, was_only_scheduled| {
            if was_only_scheduled {
                return operations::done("");
            }
            let arguments = [
                ("channel", Some(Value::Text(&channel))),
                ("data", Some(Value::Text(&text))),
                ("headers", headers.as_json().map(Value::Json)),
            ];
            let command = ntfy_command(Op::Publish, asker.id.unwrap_or_default(), &arguments);
            operations::publish_one(asker.server, asker.caller, &command, Reach::Cluster, asker.batch)
        };

        let id = Some(about.as_str());
        self.execute(id, |server, caller, batch| {
            operations::cancel_notification(Asker { server, caller, id, batch }, topic, sequence, publish)
        })
        .await
    }

    /// The address at which the sender of a request reaches the hub.
    pub(super) fn url(&self, request: &Request<'_>) -> String {
        if let Some(url) = &self.site.web.base_url {
            return url.clone();
        }
        let is_encrypted = self.client.stream().is_some_and(|stream| stream.is_encrypted())
            || request.header("x-forwarded-proto") == Some("https");
        let scheme = if is_encrypted { "https" } else { "http" };
        format!("{scheme}://{}", request.header("host").unwrap_or_default())
    }

    /// Runs a command of the hub. Its reply is the response.
    async fn run(
        &mut self,
        verb: &'static Verb,
        request: &Request<'_>,
        body: &[u8],
    ) -> Result<Response, Problem> {
        let arguments = Arguments::read(verb, request, body)?;
        let command = &arguments.command(verb)?;
        self.execute(None, |server, caller, batch| match verb.op {
            Op::Publish => operations::publish_one(server, caller, command, Reach::Cluster, batch),
            _ => operations::run(Call { server, caller, command, batch }),
        })
        .await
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
