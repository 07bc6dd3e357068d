//! A client until its `CONNECT` is answered: the login, the will, and which session it gets.

use super::connection::{self, Connection, MAX_ALIASES};
use super::message::{self, format};
use super::packet::property::*;
use super::packet::{ensure, reason, Failure, CONNACK, CONNECT};
use super::read::{self, check_topic, Connect, Message, Packet};
use super::record::{Key, Will};
use super::session::Link;
use super::sessions::{Mqtt, Wish};
use super::write::{long_property, text_property, Wire};
use crate::net::connection::{Input, Protocol};
use crate::operations::{Caller, Check};
use crate::translate::TOPICS;
use hubbub_hub::{Batch, Client, Farewell};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::limits::MAX_SESSION_EXPIRY_S;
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
    next: Option<Box<dyn Protocol>>,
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
        self.wire.is_v5 = read::is_v5(bytes);
        let mut caller = Caller::new(client.clone());
        let max = (server.limits_of(&caller).max_frame + MAX_WILL).min(server.hub.limits.max_frame);
        let read = read::read(bytes, self.wire.is_v5, max)?;
        let Some((Packet::Connect(connect), length)) = read else { return Ok(0) };
        client.begin_stream(format(self.wire));
        let has_method = connect.properties.has(AUTHENTICATION_METHOD);
        ensure(
            !has_method,
            reason::BAD_AUTHENTICATION_METHOD,
            "log in with a password, a token or a certificate",
        )?;
        let has_id = !connect.client_id.is_empty() || connect.is_clean || self.wire.is_v5;
        ensure(has_id, reason::BAD_CLIENT_ID, "a persistent session needs a client id")?;
        if self.check.is_none() {
            self.check =
                server.identify(client, connect.user, &String::from_utf8_lossy(connect.password), batch)?;
        }
        if let Some(check) = &mut self.check {
            let Some(checked) = check.poll(server, client, batch) else { return Ok(0) };
            checked?;
        }
        server.let_in(&mut caller, connect.client_id, batch)?;
        self.accept(&connect, caller, batch).map(|()| length)
    }

    fn accept(&mut self, connect: &Connect<'_>, caller: Caller, batch: &mut Batch) -> Result<(), Failure> {
        let (client, wire, number) = (&self.client, self.wire, |id| connect.properties.number(id));
        let will = connect.will.as_ref().map(|will| self.will(will, &caller)).transpose()?;
        if let Some(will) = &will {
            caller.spend(1, || will.draft.bytes(), batch.now)?;
        }
        let wanted_s =
            number(SESSION_EXPIRY).unwrap_or(if wire.is_v5 || connect.is_clean { 0 } else { u32::MAX });
        let expiry_s = wanted_s.min(MAX_SESSION_EXPIRY_S);
        let assigned = connect.client_id.is_empty().then(|| client.id.to_string());
        let key = Key::new(&caller.principal().namespace(), assigned.as_deref().unwrap_or(connect.client_id));

        let mut properties = vec![TOPIC_ALIAS_MAXIMUM, 0, MAX_ALIASES];
        properties.extend(long_property(MAXIMUM_PACKET_SIZE, self.mqtt.server.hub.limits.max_frame as u32));
        properties.extend(assigned.iter().flat_map(|id| text_property(ASSIGNED_CLIENT_ID, id)));
        if expiry_s < wanted_s {
            properties.extend(long_property(SESSION_EXPIRY, expiry_s));
        }
        let accept = |is_present: bool, batch: &mut Batch| {
            let head = [u8::from(is_present), reason::SUCCESS];
            batch.write(client, 0, |out| {
                wire.push(out, |out| wire.push_packet(CONNACK, &head, &properties, &[], out))
            });
        };
        let window = number(RECEIVE_MAXIMUM).unwrap_or(WINDOW).min(WINDOW) as usize;
        let link = Link::new(
            client.clone(),
            wire,
            window,
            number(MAXIMUM_PACKET_SIZE).map_or(usize::MAX, |max| max as usize),
        );
        let session = self.mqtt.connect(
            Wish { key, is_clean: connect.is_clean, expiry_s, will },
            link,
            accept,
            batch,
        )?;
        self.next =
            Some(Box::new(Connection::new(&self.mqtt, client, session, wire, connect, batch.now.instant)));
        Ok(())
    }

    fn will(&self, will: &Message<'_>, caller: &Caller) -> Result<Box<Will>, Failure> {
        check_topic(will.topic)?;
        let channel = TOPICS.valid_channel(will.topic)?.into_owned();
        caller.may(Right::Write, Kind::Channel, &channel, &self.mqtt.server.access)?;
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
        self.check.is_some()
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.since + Duration::from_secs(self.mqtt.server.hub.limits.idle_timeout_s))
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        self.mqtt.server.hub.close(&self.client, Farewell::Left("no CONNECT came"), batch);
    }
}
