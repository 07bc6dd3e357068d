//! The MQTT wire format: packet constants, decoding, encoding, and conversion to hub messages.

pub(crate) mod decode;
pub(crate) mod encode;
pub(crate) mod message;
pub(crate) mod packet;
