//! Persistent MQTT state: sessions, their queues, and retained messages.

pub mod redeliveries;
pub mod retained;
pub mod session_queue;
pub mod sessions;
