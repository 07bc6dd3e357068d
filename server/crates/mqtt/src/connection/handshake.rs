//! The MQTT handshake: authenticates a `CONNECT`, validates its will and opens its session.

use super::{ActiveConnection, MAX_TOPIC_ALIASES};
use crate::codec::decode::{
    self, ApplicationMessage, Connect, MqttVersion, Packet, validate_topic,
};
use crate::codec::encode::{WireFormat, text_property, u32_property};
use crate::codec::message::{self, output_format};
use crate::codec::packet::property::*;
use crate::codec::packet::{CONNACK, CONNECT, MqttError, protocol_error, reason};
use crate::session::{Outbound, PublishFormat};
use crate::sessions::record::{SessionKey, Will};
use crate::sessions::{Mqtt, OpenedSession, SessionRequest};
use hubbub_app::interop::translate::TOPICS;
use hubbub_app::{Caller, ClientTask, PendingLogin};
use hubbub_broker::{Client, CloseReason, TurnContext};
use hubbub_net::connection_handler::{Input, Protocol};
use hubbub_shared::clock;
use hubbub_shared::encoding::lossy;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_SESSION_EXPIRY_S;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of unacknowledged messages per client, unless its Receive Maximum is lower.
/// Enough for 10,000 messages per second at a round-trip time of 10 ms.
const MAX_IN_FLIGHT: u32 = 128;
/// The maximum size of a will's payload (MQTT 5.0, section 3.1.3.4). The will is part of `CONNECT`,
/// so it is buffered before the client is authenticated.
const MAX_WILL_BYTES: usize = u16::MAX as usize;

/// The protocol state of a connection until its `CONNACK` is sent.
pub(crate) struct Handshake {
    mqtt: Arc<Mqtt>,
    client: Arc<Client>,
    wire: WireFormat,
    started_at: Instant,
    /// The password verification in progress. `CONNECT` is decoded again when it completes.
    pending_login: Option<PendingLogin>,
    /// The stored session being opened. `CONNECT` is decoded again when it is ready.
    opening: Option<PendingOpen>,
    /// The established connection, which takes over once `CONNECT` is accepted.
    successor: Option<Box<dyn Protocol>>,
}

struct PendingOpen {
    key: SessionKey,
    task: ClientTask<Result<OpenedSession, ProtocolError>>,
}

impl Handshake {
    pub(crate) fn new(mqtt: &Arc<Mqtt>, client: &Arc<Client>, is_websocket: bool) -> Handshake {
        Handshake {
            mqtt: mqtt.clone(),
            client: client.clone(),
            wire: WireFormat {
                is_v5: false,
                is_websocket,
            },
            started_at: clock::now(),
            pending_login: None,
            opening: None,
            successor: None,
        }
    }

    /// Advances the handshake. Returns the length of the `CONNECT` once it is accepted, and 0 until
    /// then.
    fn process_connect(
        &mut self,
        bytes: &[u8],
        turn: &mut TurnContext,
    ) -> Result<usize, MqttError> {
        let server = &self.mqtt.server;
        let client = &self.client;
        if bytes.first().is_some_and(|first| *first != CONNECT) {
            return protocol_error("the first packet must be CONNECT");
        }

        let version = MqttVersion::detect(bytes);
        self.wire.is_v5 = version == MqttVersion::V5;
        let mut caller = Caller::new(client.clone());
        let max = (server.limits_for(&caller).max_frame + MAX_WILL_BYTES)
            .min(server.broker.limits.max_packet);
        let decoded = decode::decode(bytes, version, max)?;
        let Some((Packet::Connect(connect), length)) = decoded else {
            return Ok(0);
        };

        if let Some(opening) = &self.opening {
            let Some(opened) = opening.task.take() else {
                return Ok(0);
            };
            self.accept(&connect, opened?, turn);
            return Ok(length);
        }

        client.begin_stream(output_format(self.wire));
        if connect.properties.contains(AUTHENTICATION_METHOD) {
            let message = "enhanced authentication is not supported; use a password, a token or a certificate";
            return Err(MqttError(reason::BAD_AUTHENTICATION_METHOD, message.into()));
        }
        let needs_id = version == MqttVersion::V31 || !self.wire.is_v5 && !connect.clean_start;
        if needs_id && connect.client_id.is_empty() {
            let message = "MQTT 3.1 and persistent sessions require a client ID";
            return Err(MqttError(reason::BAD_CLIENT_ID, message.into()));
        }

        if self.pending_login.is_none() {
            let password = lossy::decode(connect.password);
            self.pending_login = server.authenticate(client, connect.user, &password, turn)?;
        }
        if let Some(login) = &mut self.pending_login {
            let Some(result) = login.poll(server, client, turn) else {
                return Ok(0);
            };
            result?;
        }

        server.finish_connect(&mut caller, connect.client_id, turn)?;
        let Some(opened) = self.open_session(&connect, &caller, turn)? else {
            return Ok(0);
        };
        self.accept(&connect, opened, turn);
        Ok(length)
    }

    /// Opens the client's session. Returns `None` if it is being loaded from the database.
    fn open_session(
        &mut self,
        connect: &Connect<'_>,
        caller: &Caller,
        turn: &mut TurnContext,
    ) -> Result<Option<OpenedSession>, MqttError> {
        let client = self.client.clone();
        let number = |id| connect.properties.number(id);

        let access = &self.mqtt.server.access;
        let mut will = (connect.will.as_ref())
            .map(|will| Self::convert_will(will, connect.keep_alive_s))
            .transpose()?;
        // Many libraries set a will automatically. If the client may not publish it, drop the will
        // instead of rejecting the client.
        if let Some(Will { channel, .. }) = will.as_deref()
            && let Err(error) =
                caller.authorize(Permission::Write, SubjectKind::Channel, channel, access)
        {
            self.mqtt.log_rejection(&client, &error, turn);
            will = None;
        }
        if let Some(will) = &will {
            caller.charge_rate_limit(1, || will.message.byte_len(), turn.now)?;
        }

        let client_id = match connect.client_id {
            "" => client.id.to_string(),
            chosen => chosen.to_owned(),
        };
        let key = SessionKey::new(&caller.principal().namespace(), &client_id);
        let window = number(RECEIVE_MAXIMUM).map_or(MAX_IN_FLIGHT, |max| max.min(MAX_IN_FLIGHT));
        let format = PublishFormat {
            wire: self.wire,
            max_packet_size: number(MAXIMUM_PACKET_SIZE).map_or(usize::MAX, |max| max as usize),
        };
        let mut request = SessionRequest {
            outbound: Outbound::new(&client, format, window as usize),
            client: client.clone(),
            key,
            client_id,
            clean_start: connect.clean_start,
            expiry_s: self.requested_expiry_s(connect).min(MAX_SESSION_EXPIRY_S),
            will,
            replaced: None,
        };
        let needs_database = self.mqtt.prepare_open(&mut request, turn)?;
        if !needs_database {
            return Ok(Some(self.mqtt.open_in_memory(request, turn)));
        }

        let mqtt = self.mqtt.clone();
        let task = ClientTask::spawn(&client, async move { mqtt.open_stored(request).await });
        self.opening = Some(PendingOpen { key, task });
        Ok(None)
    }

    /// Sends the `CONNACK`, then starts delivering the session's messages.
    fn accept(&mut self, connect: &Connect<'_>, opened: OpenedSession, turn: &mut TurnContext) {
        let client = &self.client;
        let wire = self.wire;
        let mut properties = vec![TOPIC_ALIAS_MAXIMUM, 0, MAX_TOPIC_ALIASES];
        let max_packet = self.mqtt.server.broker.limits.max_packet;
        properties.extend(u32_property(MAXIMUM_PACKET_SIZE, max_packet as u32));
        if connect.client_id.is_empty() {
            properties.extend(text_property(ASSIGNED_CLIENT_ID, &client.id.to_string()));
        }
        if self.requested_expiry_s(connect) > MAX_SESSION_EXPIRY_S {
            properties.extend(u32_property(SESSION_EXPIRY, MAX_SESSION_EXPIRY_S));
        }

        // The Session Present flag is reserved in MQTT 3.1.
        let is_present = opened.is_resumed && connect.version != MqttVersion::V31;
        let variable_header = [u8::from(is_present), reason::SUCCESS];
        turn.write(client, 0, |out| {
            wire.push_framed(out, |out| {
                wire.push_packet(CONNACK, &variable_header, &properties, &[], out)
            })
        });

        let session = self.mqtt.start_delivery(opened, turn);
        let active = ActiveConnection::new(&self.mqtt, session, wire, connect, turn.now.instant);
        self.successor = Some(Box::new(active));
    }

    fn requested_expiry_s(&self, connect: &Connect<'_>) -> u32 {
        // Before MQTT 5, a session without Clean Session never expires.
        let default = if self.wire.is_v5 || connect.clean_start {
            0
        } else {
            u32::MAX
        };
        connect.properties.number(SESSION_EXPIRY).unwrap_or(default)
    }

    fn convert_will(
        will: &ApplicationMessage<'_>,
        keep_alive_s: u16,
    ) -> Result<Box<Will>, MqttError> {
        validate_topic(will.topic)?;
        Ok(Box::new(Will {
            channel: TOPICS.valid_channel(will.topic)?.into_owned(),
            message: message::to_hub_message(will, None)?.into_owned(),
            delay_s: will.properties.number(WILL_DELAY).unwrap_or(0),
            expiry_s: will.properties.number(MESSAGE_EXPIRY),
            keep_alive_s,
            retained_since: will.retain.then(clock::now),
            job: None,
        }))
    }
}

impl Protocol for Handshake {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        self.process_connect(input.unread(), turn)
            .unwrap_or_else(|error| {
                let mut close_frame = Vec::new();
                self.wire.push_framed(&mut close_frame, |out| {
                    self.wire.push_connack_error(error.0, &error.1, out)
                });
                super::close(&self.mqtt, &self.client, error, close_frame, turn);
                input.unread().len()
            })
    }

    fn take_next_protocol(&mut self) -> Option<Box<dyn Protocol>> {
        self.successor.take()
    }

    fn is_finished(&self) -> bool {
        !self.client.may_run_commands()
    }

    fn is_blocked(&self) -> bool {
        self.client.is_waiting()
    }

    fn has_work(&self) -> bool {
        match &self.opening {
            Some(opening) => opening.task.is_ready(),
            None => self.pending_login.is_some(),
        }
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.started_at + Duration::from_secs(self.mqtt.server.broker.limits.idle_timeout_s))
    }

    fn on_disconnect(&mut self, reason: &'static str, turn: &mut TurnContext) {
        if let Some(opening) = &self.opening {
            self.mqtt
                .disconnect(opening.key, &self.client, reason, turn);
        }
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        let reason = CloseReason::Silent("timed out waiting for CONNECT");
        self.mqtt.server.broker.close(&self.client, reason, turn);
    }
}
