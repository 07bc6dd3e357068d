//! Cluster membership: a sans-I/O state machine around foca's implementation of SWIM.
//!
//! Call [`Membership::handle_packet`] for each packet and [`Membership::handle_timeout`] at
//! [`Membership::deadline`]. After each call, drain [`Membership::poll`]. If the process was
//! suspended, the next call detects that and postpones all timers, so that queued packets are
//! processed before any member is declared dead.
//!
//! This module extends foca in four ways:
//!
//! - A suspected member is pinged immediately and then every 500 ms. The ping informs the member of
//!   the suspicion, so that its ack can refute it.
//! - The suspicion timeout grows while this server's own timers run late or its probes fail.
//! - Seeds (addresses from discovery) and former members are contacted periodically, which heals
//!   partitions.
//! - A server that leaves gracefully sets a flag in its `Down` update, so that peers do not report
//!   a failure.

mod codec;
mod loads;
pub mod member;
mod roster;
mod swim;
mod timers;
mod types;

use self::member::{Load, Member};
use super::crypto::{
    KeyRing, PACKET_HEADER_LEN, PacketError, PacketHeader, ReplayFilter, SEAL_OVERHEAD,
};
use bytes::{Buf, BufMut};
use codec::{Codec, FocaId};
use foca::{BroadcastHandler as _, Codec as _, Config, Foca, PeriodicParams, Timer, TimerToken};
use hubbub_broker::Now;
use hubbub_shared::{RunId, Timestamp};
use loads::{LoadHandler, LoadTable};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use roster::Roster;
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use timers::{BufferedRuntime, FocaNotice, TimerKind, Timers};

pub use types::{GossipConfig, GossipEffect, GossipTraffic, MemberEvent, MemberRef, MemberState};

/// The maximum number of members, including dead ones. Four times the cluster size that gossip is
/// tuned for.
pub const MAX_MEMBERS: usize = 4096;
/// The maximum number of seed addresses that are retried.
const MAX_SEEDS: usize = 64;
/// The number of seeds that an isolated server contacts in each round.
const MAX_SEEDS_PER_ROUND: usize = 4;
/// The lower bound for [`GossipConfig::max_packet`]. Every IPv4 host accepts datagrams of this
/// size.
const MIN_PACKET_LIMIT: usize = 576;
const PROBE_PERIOD: Duration = Duration::from_secs(1);
const PROBE_RTT: Duration = Duration::from_millis(400);
const SEED_PERIOD: Duration = Duration::from_secs(2);
/// Once a server has found other members, it contacts a missing seed only once in this many rounds.
const SEED_RETRY_ROUNDS: u32 = 5;
const SUSPECT_PING_PERIOD: Duration = Duration::from_millis(500);
/// If a member list received from a peer contains new members, the list is requested again after
/// this delay.
const MEMBER_REQUEST_DELAY: Duration = Duration::from_millis(100);
/// Multiplied by the number of members to get the minimum interval between load reports. This keeps
/// each server's load report traffic constant as the cluster grows.
const LOAD_PERIOD_PER_MEMBER: Duration = Duration::from_millis(100);
const MIN_LOAD_PERIOD: Duration = Duration::from_secs(1);
/// The number of members that are notified directly of a graceful leave. Gossip reaches the rest.
const LEAVE_FANOUT: NonZeroU8 = NonZeroU8::new(64).expect("64 is not zero");

type Swim = Foca<FocaId, Codec, StdRng, LoadHandler>;

/// One server's view of the cluster membership.
pub struct Membership {
    foca: Swim,
    /// A second instance of foca's codec, for packets that are built or inspected outside foca.
    codec: Codec,
    runtime: BufferedRuntime,
    config: Config,
    /// The number of members that `config` was last tuned for.
    tuned_member_count: usize,
    /// foca's current token. foca ignores timers that carry any other token.
    timer_token: TimerToken,
    timers: Timers,
    roster: Roster,
    loads: Arc<Mutex<LoadTable>>,
    leaving: Arc<AtomicBool>,
    has_left: bool,
    member_request_scheduled: bool,
    me: Arc<Member>,
    started_at: Timestamp,
    load: Load,
    last_load_broadcast: Option<Instant>,
    load_broadcast_scheduled: bool,
    seeds: VecDeque<SocketAddr>,
    seed_rounds: u32,
    /// The suspects that have a ping timer running.
    pinged_suspects: BTreeSet<SocketAddr>,
    probe_failed: bool,
    rng: StdRng,
    use_os_nonces: bool,
    keys: KeyRing,
    replay_filter: ReplayFilter,
    sequence: u64,
    max_packet: usize,
    effects: VecDeque<GossipEffect>,
    traffic: GossipTraffic,
}

fn foca_config(max_data: usize) -> Config {
    let every = |ms, members| {
        let num_members = NonZeroUsize::new(members).expect("count is non-zero");
        Some(PeriodicParams {
            frequency: Duration::from_millis(ms),
            num_members,
        })
    };
    Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_RTT,
        remove_down_after: Some(roster::DEPARTED_RETENTION),
        max_packet_size: NonZeroUsize::new(max_data).unwrap_or(NonZeroUsize::MAX),
        notify_down_members: true,
        periodic_announce: every(10_000, 1),
        periodic_announce_to_down_members: every(2_000, 2),
        periodic_gossip: every(200, 3),
        ..Config::simple()
    }
}

/// Scales the number of retransmissions and the suspicion timeout with the logarithm of the cluster
/// size, as that is how the time to spread an update grows.
fn tune(config: &mut Config, members: usize) {
    let log_size = ((members + 1) as f64).log10();
    let transmissions = 2 + 4 * log_size.ceil() as u8; // 6 for 5 members, 14 for 100, 18 for 4,096
    config.max_transmissions = NonZeroU8::new(transmissions).unwrap_or(NonZeroU8::MIN);
    config.suspect_to_down_after = (PROBE_PERIOD * 3).mul_f64(log_size.max(1.0));
}

impl Membership {
    /// Creates a membership with no other members.
    ///
    /// `me` must have addresses that peers can reach and a name that is a valid client name.
    pub fn new(me: Member, settings: GossipConfig, now: Now) -> Self {
        let GossipConfig { seed, keys, .. } = settings;
        let identity = FocaId::new(me);
        let me = identity.member.clone();
        // 65,507 bytes is the largest UDP payload over IPv4.
        let max_packet = settings.max_packet.clamp(MIN_PACKET_LIMIT, 65_507);
        let mut config = foca_config(max_packet - SEAL_OVERHEAD - PACKET_HEADER_LEN);
        tune(&mut config, 1);

        // Without a fixed RNG seed, derive one from this server's ID, a UUID that is partly random.
        let entropy = seed.unwrap_or_else(|| (me.id.as_u128() ^ (me.id.as_u128() >> 64)) as u64);
        let mut rng = StdRng::seed_from_u64(entropy);
        let loads = Arc::new(Mutex::new(LoadTable::default()));
        loads.lock().add_member(me.id);
        let leaving = Arc::new(AtomicBool::new(false));
        let codec = || Codec {
            local_addr: identity.addr,
            run_id: me.id,
            loopback_only: !keys.has_secret(),
            leaving: leaving.clone(),
        };
        let foca_rng = StdRng::seed_from_u64(rng.random());
        let handler = LoadHandler(loads.clone());
        let foca = Foca::with_custom_broadcast(
            identity.clone(),
            config.clone(),
            foca_rng,
            codec(),
            handler,
        );

        let mut timers = Timers::default();
        timers.add(now.instant + SEED_PERIOD, TimerKind::ContactSeeds);
        Membership {
            codec: codec(),
            foca,
            runtime: BufferedRuntime::default(),
            config,
            tuned_member_count: 0,
            timer_token: 0,
            timers,
            roster: Roster::default(),
            loads,
            leaving,
            has_left: false,
            member_request_scheduled: false,
            started_at: me.id.started_at().unwrap_or(now.wall),
            me,
            load: Load::default(),
            last_load_broadcast: None,
            load_broadcast_scheduled: false,
            seeds: VecDeque::new(),
            seed_rounds: 0,
            pinged_suspects: BTreeSet::new(),
            probe_failed: false,
            rng,
            use_os_nonces: seed.is_none(),
            keys,
            replay_filter: ReplayFilter::default(),
            sequence: 0,
            max_packet,
            effects: VecDeque::new(),
            traffic: GossipTraffic::default(),
        }
    }

    /// Announces this server to `seed`, and retries periodically while no member has that address.
    pub fn announce(&mut self, now: Now, seed: SocketAddr) {
        let seed = FocaId::placeholder(seed);
        if self.has_left || seed.addr == self.me.peer_addr {
            return;
        }
        if !self.seeds.contains(&seed.addr) && self.seeds.len() < MAX_SEEDS {
            self.seeds.push_back(seed.addr);
        }
        self.timers.compensate_for_lag(now.instant);
        let _ = self.with_foca(now, |foca, runtime| foca.announce(seed, runtime));
    }

    /// Adds members that were discovered outside gossip, without broadcasting them.
    pub fn add_members(&mut self, now: Now, members: impl IntoIterator<Item = Member>) {
        let members = members.into_iter().take(MAX_MEMBERS);
        let members = members.map(|member| foca::Member::alive(FocaId::new(member)));
        let _ = self.with_foca(now, |foca, runtime| {
            foca.apply_many(members, /* do_broadcast */ false, runtime)
        });
    }

    /// Processes a gossip packet and updates the traffic counters.
    pub fn handle_packet(
        &mut self,
        now: Now,
        from: SocketAddr,
        packet: &[u8],
    ) -> Result<(), PacketError> {
        self.traffic.bytes_in += packet.len() as u64;
        let result = self.process_packet(now, from, packet);
        self.traffic.packets_rejected += u64::from(result.is_err());
        result
    }

    fn process_packet(
        &mut self,
        now: Now,
        from: SocketAddr,
        packet: &[u8],
    ) -> Result<(), PacketError> {
        if self.has_left {
            return Err(PacketError::Left);
        }
        if !self.is_allowed_addr(from) {
            return Err(PacketError::NotLoopback);
        }
        if packet.len() > self.max_packet {
            return Err(PacketError::TooLong);
        }

        let (header, data) = self.keys.open_packet(packet)?;
        if header.run_id == self.me.id {
            return Err(PacketError::FromSelf);
        }
        self.replay_filter.admit(header, now.wall)?;

        self.timers.compensate_for_lag(now.instant);
        if self.foca.iter_membership_state().len() >= MAX_MEMBERS
            && self.mentions_unknown_members(&data)
        {
            return Err(PacketError::TooManyMembers);
        }
        match self.with_foca(now, |foca, runtime| foca.handle_data(&data, runtime)) {
            Err(foca::Error::DataFromOurselves) => Err(PacketError::FromSelf),
            Err(_) => Err(PacketError::Malformed),
            Ok(()) => Ok(()),
        }
    }

    /// Returns `true` if a packet is from or about a member that is not yet known. Returns `false`
    /// if its header is malformed.
    fn mentions_unknown_members(&mut self, mut data: &[u8]) -> bool {
        let known: BTreeSet<_> = self
            .foca
            .iter_membership_state()
            .map(|m| m.id().addr)
            .collect();
        let Ok(header) = self.codec.decode_header(&mut data) else {
            return false;
        };
        let update_count = if data.len() < 2 { 0 } else { data.get_u16() };
        let updates = (0..update_count).map_while(|_| self.codec.decode_member(&mut data).ok());
        let is_unknown = |id: &FocaId| id.addr != self.me.peer_addr && !known.contains(&id.addr);
        let updates: Vec<_> = updates.collect();
        is_unknown(&header.src) || updates.iter().any(|member| is_unknown(member.id()))
    }

    /// Processes expired timers.
    pub fn handle_timeout(&mut self, now: Now) {
        self.timers.compensate_for_lag(now.instant);
        while let Some(kind) = self.timers.pop(now.instant) {
            match kind {
                TimerKind::Foca(timer) => self.handle_foca_timer(now, timer),
                TimerKind::PingSuspect(addr) => self.ping_suspect(now, addr),
                TimerKind::RequestMembers => self.request_members(now),
                TimerKind::ContactSeeds => {
                    self.contact_seeds(now);
                    self.timers
                        .add(now.instant + SEED_PERIOD, TimerKind::ContactSeeds);
                }
                TimerKind::BroadcastLoad => self.broadcast_load(now),
            }
        }
    }

    fn handle_foca_timer(&mut self, now: Now, timer: Timer<FocaId>) {
        // Drop the timer if the suspicion was refuted. Otherwise foca would send the member a
        // notice that it has been declared down.
        if let Timer::ChangeSuspectToDown {
            member_id,
            incarnation,
            ..
        } = &timer
        {
            let is_unrefuted =
                |m: &foca::Member<_>| m.id() == member_id && m.incarnation() == *incarnation;
            if !self.foca.iter_members().any(is_unrefuted) {
                return;
            }
        }
        let is_probe =
            matches!(&timer, Timer::ProbeRandomMember(token) if *token == self.timer_token);
        self.probe_failed = false;
        // foca returns an error for late timers, but recovers automatically.
        let _ = self.with_foca(now, |foca, runtime| foca.handle_timer(timer, runtime));
        if is_probe && !self.probe_failed {
            self.timers.health.improve();
        }
    }

    /// Returns when [`Membership::handle_timeout`] must next be called.
    pub fn deadline(&self) -> Option<Instant> {
        self.timers.next_deadline()
    }

    /// Updates this server's load and schedules a broadcast. `load.seq` is ignored.
    ///
    /// Broadcasts are rate limited, except for the first report that the server is draining.
    pub fn set_load(&mut self, now: Now, load: Load) {
        if self.has_left {
            return;
        }
        let urgent = load.draining && !self.load.draining;
        self.load = Load {
            seq: self.load.seq,
            ..load
        };
        if urgent {
            self.last_load_broadcast = None;
        }
        self.schedule_load_broadcast(now);
    }

    fn schedule_load_broadcast(&mut self, now: Now) {
        let members = u32::try_from(self.foca.num_members()).unwrap_or(u32::MAX);
        let period = LOAD_PERIOD_PER_MEMBER
            .saturating_mul(members)
            .max(MIN_LOAD_PERIOD);
        let due = self
            .last_load_broadcast
            .map_or(now.instant, |at| at + period);
        if due <= now.instant {
            self.broadcast_load(now);
        } else if !self.load_broadcast_scheduled {
            self.load_broadcast_scheduled = true;
            self.timers.add(due, TimerKind::BroadcastLoad);
        }
    }

    fn broadcast_load(&mut self, now: Now) {
        self.load_broadcast_scheduled = false;
        self.last_load_broadcast = Some(now.instant);
        self.load.seq += 1;
        let bytes = loads::encode(self.me.id, &self.load);
        if self.foca.num_members() == 0 {
            let _ = LoadHandler(self.loads.clone()).receive_item(&bytes, None::<&FocaId>);
            // The report was not sent because there are no other members. Reset the rate limit, so
            // that the first member to join receives a report immediately.
            self.last_load_broadcast = None;
        } else {
            let _ = self.foca.add_broadcast(&bytes);
        }
    }

    /// Marks a member as suspect after the TCP link to it broke.
    ///
    /// Has no effect while this server is draining, because a draining server closes its own links.
    /// Suspecting a healthy member would stop other servers from redirecting clients to that
    /// member.
    pub fn suspect(&mut self, now: Now, id: RunId) {
        if self.load.draining {
            return;
        }
        self.timers.compensate_for_lag(now.instant);
        let Some((identity, incarnation, state)) = self.find_live(id) else {
            return;
        };
        if state == foca::State::Suspect && self.pinged_suspects.contains(&identity.addr) {
            return; // already suspected
        }
        let suspect = foca::Member::new(identity.clone(), incarnation, foca::State::Suspect);
        let _ = self.with_foca(now, |foca, runtime| {
            foca.apply_many([suspect].into_iter(), /* do_broadcast */ true, runtime)
        });
        let timeout = self.config.suspect_to_down_after;
        self.begin_suspicion(now, identity, incarnation, timeout);
    }

    /// Declares a member dead without a suspicion phase, for example because its host refuses
    /// connections.
    pub fn mark_dead(&mut self, now: Now, id: RunId) {
        self.timers.compensate_for_lag(now.instant);
        let Some((identity, incarnation, _)) = self.find_live(id) else {
            return;
        };
        let down = foca::Member::new(identity, incarnation, foca::State::Down);
        let _ = self.with_foca(now, |foca, runtime| {
            foca.apply_many([down].into_iter(), /* do_broadcast */ true, runtime)
        });
    }

    fn find_live(&self, id: RunId) -> Option<(FocaId, foca::Incarnation, foca::State)> {
        let is_match = |m: &&foca::Member<FocaId>| !self.has_left && m.id().member.id == id;
        let member = self.foca.iter_members().find(is_match)?;
        Some((member.id().clone(), member.incarnation(), member.state()))
    }

    /// Announces a graceful leave. No packets are sent or accepted afterwards.
    pub fn leave(&mut self, now: Now) {
        if self.has_left {
            return;
        }
        self.leaving.store(true, Ordering::Relaxed);
        self.load.draining = true;
        self.broadcast_load(now);
        // foca sends the leave announcement to `num_indirect_probes` members in one call. Raise
        // `max_transmissions` to match, or foca would discard the announcement before it has sent
        // all of those packets.
        self.config.num_indirect_probes = LEAVE_FANOUT.into();
        self.config.max_transmissions = LEAVE_FANOUT;
        let _ = self.foca.set_config(self.config.clone());
        let _ = self.with_foca(now, |foca, runtime| foca.leave_cluster(runtime));
        self.has_left = true;
        self.timers.clear();
    }

    /// Returns the next pending effect.
    pub fn poll(&mut self) -> Option<GossipEffect> {
        self.effects.pop_front()
    }

    /// Returns all other members, including those that left or died within the last hour.
    pub fn members(&self) -> impl Iterator<Item = MemberRef<'_>> {
        let is_suspect = |m: &&foca::Member<FocaId>| m.state() == foca::State::Suspect;
        let suspects: BTreeSet<_> = self
            .foca
            .iter_members()
            .filter(is_suspect)
            .map(|m| m.id().addr)
            .collect();
        self.roster.iter().map(move |entry| {
            let load = self.loads.lock().get(entry.member.id);
            let state = match entry.state {
                MemberState::Alive if suspects.contains(&entry.member.peer_addr) => {
                    MemberState::Suspect
                }
                MemberState::Down if load.draining => MemberState::Left,
                state => state,
            };
            MemberRef {
                member: &entry.member,
                state,
                load,
            }
        })
    }

    /// Returns this server's identity in its current generation.
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// Returns the number of other live members, including suspects.
    pub fn live_count(&self) -> usize {
        self.foca.num_members()
    }

    /// Returns the traffic counters.
    pub fn traffic(&self) -> GossipTraffic {
        self.traffic
    }
}
