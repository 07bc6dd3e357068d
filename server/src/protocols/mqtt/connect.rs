//! A client until its `CONNECT` is answered: the login, the will, and which session it gets.

use super::connection::{self, Connection, MAX_ALIASES};
use super::message::{self, format};
use super::packet::property::*;
use super::packet::{ensure, reason, Failure, CONNACK, CONNECT};
use super::read::{self, check_topic, Connect, Message, Packet, Version};
use super::record::{Key, Will};
use super::session::Link;
use super::sessions::{Mqtt, Opened, Request};
use super::write::{long_property, text_property, Wire};
use crate::net::connection::{Input, Protocol};
use crate::operations::{Caller, Check, ClientTask};
use crate::translate::TOPICS;
use hubbub_hub::{Batch, Client, Farewell};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::limits::MAX_SESSION_EXPIRY_S;
use hubbub_shared::refusal::Refusal;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Messages in flight to a client, unless it wants fewer. A guess: enough for a line with 10 ms and 10,000 a second.
const WINDOW: u32 = 128;
/// The largest payload of a will (MQTT 5.0, section 3.1.3.4). It arrives before the login is checked.
const MAX_WILL: usize = u16::MAX as usize;

/// A new client.
pub struct Connecting {
    mqtt: Arc<Mqtt>,
    client: Arc<Client>,
    wire: Wire,
    since: Instant,
    /// A password that is being checked. The packet is read again afterwards.
    check: Option<Check>,
    /// A stored session that is being opened. The packet is read again afterwards.
    opening: Option<Opening>,
    next: Option<Box<dyn Protocol>>,
}

struct Opening {
    key: Key,
    task: ClientTask<Result<Opened, Refusal>>,
}

impl Connecting {
    /// A client that has sent nothing yet.
    pub fn new(mqtt: &Arc<Mqtt>, client: &Arc<Client>, is_socket: bool) -> Connecting {
        Connecting {
            mqtt: mqtt.clone(),
            client: client.clone(),
            wire: Wire { is_v5: false, is_socket },
            since: Instant::now(),
            check: None,
            opening: None,
            next: None,
        }
    }

    /// Returns the length of the packet, or 0 if it must be read again.
    fn read(&mut self, bytes: &[u8], batch: &mut Batch) -> Result<usize, Failure> {
        let (server, client) = (&self.mqtt.server, &self.client);
        ensure(
            bytes.first().is_none_or(|first| *first == CONNECT),
            reason::PROTOCOL_ERROR,
            "the first packet must be CONNECT",
        )?;
        let version = Version::of(bytes);
        self.wire.is_v5 = version == Version::V5;
        let mut caller = Caller::new(client.clone());
        let max = (server.limits_of(&caller).max_frame + MAX_WILL).min(server.hub.limits.max_packet);
        let read = read::read(bytes, version, max)?;
        let Some((Packet::Connect(connect), length)) = read else { return Ok(0) };
        if let Some(opening) = &self.opening {
            let Some(opened) = opening.task.take() else { return Ok(0) };
            self.accept(&connect, opened?, batch);
            return Ok(length);
        }
        client.begin_stream(format(self.wire));
        let has_method = connect.properties.has(AUTHENTICATION_METHOD);
        ensure(
            !has_method,
            reason::BAD_AUTHENTICATION_METHOD,
            "log in with a password, a token or a certificate",
        )?;
        let has_id =
            !connect.client_id.is_empty() || self.wire.is_v5 || connect.is_clean && version != Version::V31;
        ensure(has_id, reason::BAD_CLIENT_ID, "MQTT 3.1 and persistent sessions need a client id")?;
        if self.check.is_none() {
            self.check =
                server.identify(client, connect.user, &String::from_utf8_lossy(connect.password), batch)?;
        }
        if let Some(check) = &mut self.check {
            let Some(checked) = check.poll(server, client, batch) else { return Ok(0) };
            checked?;
        }
        server.let_in(&mut caller, connect.client_id, batch)?;
        let Some(opened) = self.open(&connect, &caller, batch)? else { return Ok(0) };
        self.accept(&connect, opened, batch);
        Ok(length)
    }

    /// Opens the client's session. Returns `None` if that waits for the database.
    fn open(
        &mut self,
        connect: &Connect<'_>,
        caller: &Caller,
        batch: &mut Batch,
    ) -> Result<Option<Opened>, Failure> {
        let (client, number) = (self.client.clone(), |id| connect.properties.number(id));
        let will = connect.will.as_ref().map(Self::will).transpose()?;
        // Many libraries set a will by themselves, so one without rights does not keep the client out.
        let will = will.filter(|will| {
            let allowed = caller.may(Right::Write, Kind::Channel, &will.channel, &self.mqtt.server.access);
            allowed.inspect_err(|refusal| self.mqtt.log(caller.name.as_str(), refusal, batch)).is_ok()
        });
        if let Some(will) = &will {
            caller.spend(1, || will.draft.bytes(), batch.now)?;
        }
        let client_id = self.assigned_id(connect).unwrap_or_else(|| connect.client_id.to_owned());
        let key = Key::new(&caller.principal().namespace(), &client_id);
        let window = number(RECEIVE_MAXIMUM).unwrap_or(WINDOW).min(WINDOW) as usize;
        let max_packet = number(MAXIMUM_PACKET_SIZE).map_or(usize::MAX, |max| max as usize);
        let mut request = Request {
            link: Link::new(&client, self.wire, window, max_packet),
            client: client.clone(),
            key,
            client_id,
            is_clean: connect.is_clean,
            expiry_s: self.wanted_expiry_s(connect).min(MAX_SESSION_EXPIRY_S),
            will,
            replaced: None,
        };
        if !self.mqtt.admit(&mut request, batch)? {
            return Ok(Some(self.mqtt.open_clean(request, batch)));
        }

        let mqtt = self.mqtt.clone();
        let task = ClientTask::detached(&client, async move { mqtt.open_stored(request).await });
        self.opening = Some(Opening { key, task });
        Ok(None)
    }

    /// Sends the `CONNACK`, ahead of the session's first message.
    fn accept(&mut self, connect: &Connect<'_>, opened: Opened, batch: &mut Batch) {
        let (client, wire) = (&self.client, self.wire);
        let mut properties = vec![TOPIC_ALIAS_MAXIMUM, 0, MAX_ALIASES];
        properties.extend(long_property(MAXIMUM_PACKET_SIZE, self.mqtt.server.hub.limits.max_packet as u32));
        properties
            .extend(self.assigned_id(connect).iter().flat_map(|id| text_property(ASSIGNED_CLIENT_ID, id)));
        if self.wanted_expiry_s(connect) > MAX_SESSION_EXPIRY_S {
            properties.extend(long_property(SESSION_EXPIRY, MAX_SESSION_EXPIRY_S));
        }
        // The flag is reserved in MQTT 3.1.
        let head = [u8::from(opened.is_resumed && connect.version != Version::V31), reason::SUCCESS];
        batch.write(client, 0, |out| {
            wire.push(out, |out| wire.push_packet(CONNACK, &head, &properties, &[], out))
        });

        let session = self.mqtt.begin(opened, batch);
        self.next =
            Some(Box::new(Connection::new(&self.mqtt, client, session, wire, connect, batch.now.instant)));
    }

    fn assigned_id(&self, connect: &Connect<'_>) -> Option<String> {
        connect.client_id.is_empty().then(|| self.client.id.to_string())
    }

    fn wanted_expiry_s(&self, connect: &Connect<'_>) -> u32 {
        let default = if self.wire.is_v5 || connect.is_clean { 0 } else { u32::MAX };
        connect.properties.number(SESSION_EXPIRY).unwrap_or(default)
    }

    fn will(will: &Message<'_>) -> Result<Box<Will>, Failure> {
        check_topic(will.topic)?;
        let channel = TOPICS.valid_channel(will.topic)?.into_owned();
        let (delay_s, expiry_s) =
            (will.properties.number(WILL_DELAY).unwrap_or(0), will.properties.number(MESSAGE_EXPIRY));
        Ok(Box::new(Will { channel, draft: message::draft(will, None)?.into_owned(), delay_s, expiry_s }))
    }
}

impl Protocol for Connecting {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        self.read(input.unread(), batch).unwrap_or_else(|failure| {
            let mut words = Vec::new();
            self.wire.push(&mut words, |out| self.wire.push_refusal(failure.0, &failure.1, out));
            connection::close(&self.mqtt, &self.client, failure, words, batch);
            input.unread().len()
        })
    }

    fn successor(&mut self) -> Option<Box<dyn Protocol>> {
        self.next.take()
    }

    fn is_finished(&self) -> bool {
        !self.client.outbox.is_open()
    }

    fn is_blocked(&self) -> bool {
        self.client.is_waiting()
    }

    fn has_work(&self) -> bool {
        self.opening.as_ref().map_or(self.check.is_some(), |opening| opening.task.is_ready())
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.since + Duration::from_secs(self.mqtt.server.hub.limits.idle_timeout_s))
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        if let Some(opening) = &self.opening {
            self.mqtt.server.hub.close(&self.client, Farewell::Left(reason), batch);
            self.mqtt.disconnect(opening.key, &self.client, batch);
        }
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        self.mqtt.server.hub.close(&self.client, Farewell::Left("no CONNECT came"), batch);
    }
}
