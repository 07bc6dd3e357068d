//! The timer queue of the gossip protocol, the local health score, and the [`foca::Runtime`]
//! implementation.

use super::codec::FocaId;
use foca::{Incarnation, Message, Notification, Timer, TimerToken};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// If a timer is this late, the host is considered overloaded.
const OVERLOAD_LAG: Duration = Duration::from_millis(100);
/// If a timer is this late, the process is considered to have been suspended.
const SUSPEND_LAG: Duration = Duration::from_millis(500);
/// The extra time after a suspension for reading queued packets before any timer fires.
const RESUME_GRACE: Duration = Duration::from_millis(250);
/// Late timers worsen the health score at most once per this interval.
const MIN_PENALTY_INTERVAL: Duration = Duration::from_secs(1);
/// Timers are postponed at most once per this interval. Otherwise they would never fire in a
/// process that is always late.
const MIN_POSTPONE_INTERVAL: Duration = Duration::from_secs(2);

/// The action to perform when a timer expires.
#[derive(Debug)]
pub(super) enum TimerKind {
    /// Pass the timer back to foca.
    Foca(Timer<FocaId>),
    /// Ping a suspect so that it can refute the suspicion.
    PingSuspect(SocketAddr),
    /// Request the member list from a random member.
    RequestMembers,
    /// Contact former members and seeds, which are addresses from discovery.
    ContactSeeds,
    /// Gossip this server's load.
    BroadcastLoad,
}

impl TimerKind {
    /// Returns `true` if this timer must fire before `other` when their deadlines are equal. foca's
    /// timers come first, in the order that foca requires.
    fn precedes(&self, other: &TimerKind) -> bool {
        match (self, other) {
            (TimerKind::Foca(a), TimerKind::Foca(b)) => a < b,
            (TimerKind::Foca(_), _) => true,
            _ => false,
        }
    }
}

/// A priority queue of timers that also monitors how late they fire.
#[derive(Default)]
pub(super) struct Timers {
    /// Sorted by deadline, then by [`TimerKind::precedes`], then in order of insertion.
    queue: VecDeque<(Instant, TimerKind)>,
    last_postponed: Option<Instant>,
    last_penalty: Option<Instant>,
    pub(super) health: LocalHealth,
}

impl Timers {
    pub(super) fn add(&mut self, deadline: Instant, kind: TimerKind) {
        let index = self.queue.partition_point(|(at, other)| {
            *at < deadline || (*at == deadline && !kind.precedes(other))
        });
        self.queue.insert(index, (deadline, kind));
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.queue.front().map(|(deadline, _)| *deadline)
    }

    pub(super) fn pop(&mut self, now: Instant) -> Option<TimerKind> {
        let (_, kind) = self.queue.pop_front_if(|(deadline, _)| *deadline <= now)?;
        Some(kind)
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn clear(&mut self) {
        self.queue.clear();
    }

    pub(super) fn retain(&mut self, mut predicate: impl FnMut(&TimerKind) -> bool) {
        self.queue.retain(|(_, kind)| predicate(kind));
    }

    /// Worsens the health score if timers are overdue, and postpones all timers if the process was
    /// suspended.
    ///
    /// Call this before handling any input. A member's refutation of a suspicion may have arrived
    /// while the process was suspended. Postponing the timers lets it be read before the suspicion
    /// times out.
    pub(super) fn compensate_for_lag(&mut self, now: Instant) {
        let lag = now.saturating_duration_since(self.next_deadline().unwrap_or(now));
        let has_elapsed = |at: Option<Instant>, interval| at.is_none_or(|at| now >= at + interval);
        if lag >= OVERLOAD_LAG && has_elapsed(self.last_penalty, MIN_PENALTY_INTERVAL) {
            self.last_penalty = Some(now);
            self.health.degrade();
        }
        if lag >= SUSPEND_LAG && has_elapsed(self.last_postponed, MIN_POSTPONE_INTERVAL) {
            self.last_postponed = Some(now);
            for (deadline, _) in &mut self.queue {
                *deadline += lag + RESUME_GRACE;
            }
        }
    }
}

/// The local health score, from 0 (healthy) to 8. A higher score lengthens the suspicion timeout,
/// as in the Lifeguard extensions to SWIM.
#[derive(Default)]
pub(super) struct LocalHealth(u8);

impl LocalHealth {
    const WORST: u8 = 8;

    pub(super) fn degrade(&mut self) {
        self.0 = (self.0 + 1).min(Self::WORST);
    }

    pub(super) fn improve(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    /// Multiplies `timeout` by a factor between 1 (healthy) and 5 (worst score).
    pub(super) fn scale(&self, timeout: Duration) -> Duration {
        timeout + timeout * u32::from(self.0) / 2
    }
}

/// An owned copy of a foca notification.
pub(super) enum FocaNotice {
    Up(FocaId),
    Down(FocaId),
    IdentityReplaced(FocaId),
    Rejoined(FocaId),
    ProbeFailed,
    /// foca received a `Feed` message.
    MemberListReceived,
}

/// A [`foca::Runtime`] that buffers the output of one call.
#[derive(Default)]
pub(super) struct BufferedRuntime {
    pub(super) packets: Vec<(SocketAddr, Vec<u8>)>,
    pub(super) timers: Vec<(Timer<FocaId>, Duration)>,
    pub(super) notices: Vec<FocaNotice>,
    /// This server's SWIM incarnation number, taken from the last packet sent because foca has no
    /// getter for it.
    pub(super) incarnation: Incarnation,
}

impl foca::Runtime<FocaId> for BufferedRuntime {
    fn notify(&mut self, notification: Notification<'_, FocaId>) {
        self.notices.push(match notification {
            Notification::MemberUp(id) => FocaNotice::Up(id.clone()),
            Notification::MemberDown(id) => FocaNotice::Down(id.clone()),
            Notification::Rename(_, new) => FocaNotice::IdentityReplaced(new.clone()),
            Notification::Rejoin(id) => {
                self.incarnation = 0;
                FocaNotice::Rejoined(id.clone())
            }
            Notification::ProbeFailed(..) => FocaNotice::ProbeFailed,
            Notification::DataReceived(header) if header.message == Message::Feed => {
                FocaNotice::MemberListReceived
            }
            Notification::DataSent(header) => return self.incarnation = header.src_incarnation,
            _ => return,
        });
    }

    fn send_to(&mut self, to: FocaId, data: &[u8]) {
        self.packets.push((to.addr, data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<FocaId>, after: Duration) {
        self.timers.push((timer, after));
    }
}

/// Returns the token of `timer`, if it has one. foca invalidates its timers by changing its token,
/// so the newest timer always carries the current token.
pub(super) fn token(timer: &Timer<FocaId>) -> Option<TimerToken> {
    match timer {
        Timer::ProbeRandomMember(token)
        | Timer::PeriodicAnnounce(token)
        | Timer::PeriodicAnnounceDown(token)
        | Timer::PeriodicGossip(token)
        | Timer::SendIndirectProbe { token, .. }
        | Timer::ChangeSuspectToDown { token, .. } => Some(*token),
        Timer::RemoveDown(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    fn drain_expired(timers: &mut Timers, now: Instant) -> Vec<String> {
        let name = |kind| {
            format!("{kind:?}")
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == '(')
                .collect()
        };
        std::iter::from_fn(|| timers.pop(now)).map(name).collect()
    }

    #[test]
    fn simultaneous_timers_fire_in_foca_order() {
        let mut timers = Timers::default();
        let now = clock::now();
        let probed_id = FocaId::placeholder(SocketAddr::from(([127, 0, 0, 1], 1)));
        timers.add(now, TimerKind::ContactSeeds);
        timers.add(now, TimerKind::Foca(Timer::PeriodicGossip(1)));
        timers.add(now, TimerKind::Foca(Timer::ProbeRandomMember(1)));
        timers.add(now, TimerKind::BroadcastLoad);
        timers.add(
            now,
            TimerKind::Foca(Timer::SendIndirectProbe {
                probed_id,
                token: 1,
            }),
        );
        timers.add(now + RESUME_GRACE, TimerKind::RequestMembers);
        let foca_first = [
            "Foca(SendIndirectProbe",
            "Foca(ProbeRandomMember(1",
            "Foca(PeriodicGossip(1",
        ];
        assert_eq!(
            drain_expired(&mut timers, now),
            [&foca_first[..], &["ContactSeeds", "BroadcastLoad"]].concat()
        );
        assert_eq!(timers.next_deadline(), Some(now + RESUME_GRACE));
    }

    #[test]
    fn suspension_postpones_all_timers() {
        let mut timers = Timers::default();
        let start = clock::now();
        timers.add(start, TimerKind::ContactSeeds);
        timers.add(start + Duration::from_secs(3), TimerKind::BroadcastLoad);
        let resumed = start + Duration::from_secs(60);
        timers.compensate_for_lag(resumed);
        assert!(timers.pop(resumed).is_none());
        assert!(timers.pop(resumed + RESUME_GRACE).is_some());
        assert_eq!(
            timers.next_deadline(),
            Some(resumed + RESUME_GRACE + Duration::from_secs(3))
        );
        assert_eq!(timers.health.0, 1);
    }

    #[test]
    fn timers_fire_despite_constant_lag() {
        let mut timers = Timers::default();
        let mut now = clock::now();
        let mut fired = 0;
        timers.add(now, TimerKind::ContactSeeds);
        for _ in 0..30 {
            now += Duration::from_secs(1);
            timers.compensate_for_lag(now);
            if timers.pop(now).is_some() {
                fired += 1;
                timers.add(now, TimerKind::ContactSeeds);
            }
        }
        assert!(fired >= 10, "{fired}");
        assert_eq!(
            timers.health.scale(Duration::from_secs(1)),
            Duration::from_secs(5)
        );
    }
}
