//! The specs of monitors, and of the things that decide who is paged.

use super::{Priority, Seconds, spec};
use crate::protocol::delivery::MonitorKind;

spec! {
    /// The options of a monitor.
    MonitorSpec {
        /// What counts as a sign of life: ping for pings alone, or activity for the messages of
        /// devices and programs too [default: ping, or activity for an MQTT topic and with conditions]
        kind: Option<MonitorKind> = "KIND",
        /// Check this http, https, tcp, tls or ping address (admins only)
        probe: Option<String> = "URL".secret(),
        /// Send this secret header with the probe. A name alone keeps its value
        header: Vec<String> = "NAME: VALUE".secret(),
        /// Accept any certificate from the probed address, even an expired one
        insecure: bool = "off",
        /// Expect a message at this interval, or probe at it [default for a probe: 1m]
        every: Option<Seconds> = "DURATION",
        /// Expect a message at the times of this cron expression
        cron: Option<String> = "EXPRESSION",
        /// Time zone of the cron expression, such as Europe/Berlin [default: the server's]
        tz: Option<String> = "ZONE",
        /// How late a message may be [default: 1h, or the interval if that is shorter]
        grace: Option<Seconds> = "DURATION",
        /// A condition for each reading, such as '< -15' or 'battery > 15', with ==, !=, <, <=, >, >=
        /// or contains
        expect: Vec<String> = "CONDITION",
        /// A condition whose alert has the default priority
        warn: Vec<String> = "CONDITION",
        /// How long a fault must last before its alert opens [default: 0s, or 2m for a probe]
        r#for: Option<Seconds> = "DURATION",
        /// A device that the pattern does not cover
        exclude: Vec<String> = "DEVICE",
        /// Priority of the alert: min, low, default, high or max [default: high]
        priority: Option<Priority> = "PRIORITY",
        /// Put this secret in the ping URL, such as a UUID of Healthchecks (admins only)
        ping_key: Option<String> = "KEY".named("ping-key").secret(),
    }
}
