//! The specs of monitors, and of the things that decide who is paged.

use super::{Priority, Seconds, spec};
use crate::protocol::argument::ArgKind::{RestOfLine, Words};
use crate::protocol::delivery::MonitorKind;

spec! {
    /// The options of a monitor.
    MonitorSpec {
        /// What counts as a sign of life: ping for pings alone, or activity for the messages of
        /// devices and programs too [default: ping, or activity for an MQTT topic and with conditions]
        kind: Option<MonitorKind> = "KIND",
        /// Check this http, https, tcp, tls, ping or dns address (admins only)
        probe: Option<String> = "URL".secret(),
        /// Send this secret header with the probe. A name alone keeps its value
        header: Vec<String> = "NAME: VALUE".secret(),
        /// Accept any certificate from the probed address, even an expired one
        insecure: bool = "off",
        /// How long a check of the probe may take, up to 1m [default: 10s]
        timeout: Option<Seconds> = "DURATION",
        /// Expect a message at this interval, or probe at it [default for a probe: 1m]
        every: Option<Seconds> = "DURATION",
        /// Expect a message at the times of this cron expression
        cron: Option<String> = "EXPRESSION",
        /// Time zone of the cron expression, such as Europe/Berlin [default: the server's]
        tz: Option<String> = "ZONE",
        /// How late a message may be [default: 1h, or the interval if that is shorter]
        grace: Option<Seconds> = "DURATION",
        /// A condition for each reading, such as '< -15', 'battery > 15', 'status == 2xx,401',
        /// 'body not contains Error', 'length(errors) == 0' or 'age(last_seen) < 1h'
        expect: Vec<String> = "CONDITION",
        /// A condition whose alert has the default priority
        warn: Vec<String> = "CONDITION",
        /// How long a fault must last before its alert opens [default: 0s, or 2m for a probe]
        r#for: Option<Seconds> = "DURATION",
        /// A device that the pattern does not cover
        exclude: Vec<String> = "DEVICE",
        /// Priority of the alert: min, low, default, high or max [default: high]
        priority: Option<Priority> = "PRIORITY",
        /// The monitor of a router, a host or a bridge. While that fails, it pages in place of this one
        needs: Vec<String> = "CHANNEL",
        /// Show it under this name on the status page, which needs no login (admins only)
        public: Option<String> = "NAME",
        /// A note for the visitors of the status page (admins only)
        note: Option<String> = "TEXT",
        /// Put this secret in the ping URL, such as a UUID of Healthchecks (admins only)
        ping_key: Option<String> = "KEY".named("ping-key").secret(),
    }
}

spec! {
    /// The options of a route.
    RouteSpec {
        /// Forward only from this priority: min, low, default, high or max
        priority: Option<Priority> = "PRIORITY",
        /// Forward only during these hours, such as 8-22 or 'Mon-Fri 8-20', except for priority max
        hours: Option<String> = "HOURS",
        /// Time zone of the hours, such as Europe/Berlin [default: yours]
        tz: Option<String> = "ZONE",
    }
}

spec! {
    /// The options of a contact method.
    ContactSpec {
        /// A name for it, such as Work
        label: Option<String> = "LABEL",
        /// Send only pages, once they have been unacknowledged for this long
        after: Option<Seconds> = "DURATION",
        /// Send only from this priority: min, low, default, high or max
        priority: Option<Priority> = "PRIORITY",
        /// Send only during these hours, such as 8-22 or 'Mon-Fri 8-20', except for priority max
        hours: Option<String> = "HOURS",
        /// Time zone of the hours, such as Europe/Berlin [default: yours]
        tz: Option<String> = "ZONE",
    }
}

spec! {
    /// The options of a rotation.
    RotationSpec {
        /// Account names, in the order of their shifts
        people: Vec<String> = "PERSON".in_text(Words).positional().required(),
        /// Length of a shift, such as 12h, 1d or 1month [default: 1w]
        every: Option<Seconds> = "DURATION",
        /// Time of a hand-over, such as 09:00 or 2027-01-04T09:00 [default: Mon 09:00, or Monday at
        /// the start of the hours]
        from: Option<String> = "TIME",
        /// Put people on call only during these hours, such as 'Mon-Fri 8-20'
        hours: Option<String> = "HOURS",
        /// Time zone of the hand-overs and the hours, such as Europe/Berlin [default: yours]
        tz: Option<String> = "ZONE",
        /// Date on which the first person takes over, which may be in the past [default: now, or the
        /// order continues after whoever is on call]
        start: Option<String> = "DATE",
    }
}

spec! {
    /// The options of an escalation policy.
    PolicySpec {
        /// Comma-separated channels and patterns whose alerts the policy covers
        channels: Vec<String> = "PATTERNS".channel(),
        /// Apply only from this priority: min, low, default, high or max
        priority: Option<Priority> = "PRIORITY",
        /// Apply only during these hours, such as 8-22 or 'Mon-Fri 8-20'
        hours: Option<String> = "HOURS",
        /// Time zone of the hours, such as Europe/Berlin [default: yours]
        tz: Option<String> = "ZONE",
        /// Page these recipients, this long after paging begins
        steps: Vec<String> = "[DELAY=]RECIPIENT,…".named("step").in_text(Words).required().secret(),
        /// Page again at this interval until somebody acknowledges [default: auto, from 5m to 1h]
        repeat: Option<Seconds> = "DURATION".defaults_to("auto"),
        /// Reopen an alert this long after its acknowledgment [default: off, with a daily reminder]
        ack_timeout: Option<Seconds> = "DURATION".named("ack-timeout"),
    }
}

spec! {
    /// The options of a silence that recurs.
    SilenceSpec {
        /// The hours of each day or week, such as 1-3 or 'Sat,Sun 22:00-06:00'
        hours: Option<String> = "HOURS".required(),
        /// Time zone of the hours, such as Europe/Berlin [default: yours]
        tz: Option<String> = "ZONE",
        /// Reason, shown in lists and in the channel's clients
        reason: Option<String> = "REASON".in_text(RestOfLine),
    }
}

/// Splits one of [`PolicySpec::steps`], such as `10m=admins,person:ann`, into its delay, with the
/// `=`, and its recipients.
pub fn split_step(step: &str) -> (&str, impl Iterator<Item = &str>) {
    let (delay, recipients) = match step.split_once('=') {
        Some((delay, _)) if !delay.contains(':') => step.split_at(delay.len() + 1),
        _ => ("", step),
    };
    (delay, recipients.split(',').map(str::trim))
}
