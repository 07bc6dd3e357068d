//! The integration with foca, a library for the SWIM gossip protocol. Applies foca's output, and
//! adds direct pings to suspected members and periodic attempts to reach missing servers.

use super::*;

impl Membership {
    /// Calls foca, then processes the packets, timers and notifications that the call produced.
    pub(super) fn with_foca<R>(
        &mut self,
        now: Now,
        call: impl FnOnce(&mut Swim, &mut BufferedRuntime) -> Result<R, foca::Error>,
    ) -> Result<R, foca::Error> {
        let result = call(&mut self.foca, &mut self.runtime);
        for (to, data) in std::mem::take(&mut self.runtime.packets) {
            self.transmit(now, to, &data);
        }

        for (timer, after) in std::mem::take(&mut self.runtime.timers) {
            self.timer_token = timers::token(&timer).unwrap_or(self.timer_token);
            match timer {
                Timer::ChangeSuspectToDown {
                    member_id,
                    incarnation,
                    ..
                } => {
                    self.begin_suspicion(now, member_id, incarnation, after);
                }
                timer => self.timers.add(now.instant + after, TimerKind::Foca(timer)),
            }
        }

        let mut received_member_list = false;
        let mut has_new_member = false;
        for notice in std::mem::take(&mut self.runtime.notices) {
            match notice {
                FocaNotice::Up(id) => has_new_member |= self.on_member_up(now, &id),
                FocaNotice::Down(id) => self.on_member_down(now, id.addr, id.left),
                FocaNotice::IdentityReplaced(new) => {
                    has_new_member |= self.on_identity_replaced(now, &new)
                }
                FocaNotice::Rejoined(id) => {
                    self.me = id.member;
                    let event = MemberEvent::Rejoined((*self.me).clone());
                    self.effects.push_back(GossipEffect::Event(event));
                    self.schedule_member_request(now);
                }
                FocaNotice::ProbeFailed => {
                    self.probe_failed = true;
                    self.timers.health.degrade();
                }
                FocaNotice::MemberListReceived => received_member_list = true,
            }
        }

        if received_member_list && has_new_member {
            self.schedule_member_request(now);
        }
        self.retune();
        if has_new_member && self.load.seq > 0 {
            self.schedule_load_broadcast(now); // New members do not have this server's load yet.
        }
        result
    }

    /// Records a live member. Returns `true` if it is new.
    fn on_member_up(&mut self, now: Now, id: &FocaId) -> bool {
        self.loads.lock().add_member(id.member.id);
        let event = self.roster.mark_up(id, now.instant);
        let is_new = event.is_some();
        self.effects.extend(event.map(GossipEffect::Event));
        is_new
    }

    fn on_member_down(&mut self, now: Now, addr: SocketAddr, announced_leave: bool) {
        let Some(run_id) = self.roster.live_at(addr).map(|entry| entry.member.id) else {
            return;
        };
        let left = announced_leave || self.loads.lock().get(run_id).draining;
        let event = self.roster.mark_down(addr, left, now.instant);
        self.effects.extend(event.map(GossipEffect::Event));
        self.prune_departed(now);
    }

    /// Handles a new identity at a known address. It belongs either to a new process or to the same
    /// process after rejoining. Returns `true` if it is a new member.
    fn on_identity_replaced(&mut self, now: Now, new: &FocaId) -> bool {
        if self
            .roster
            .live_at(new.addr)
            .is_some_and(|entry| entry.member.id != new.member.id)
        {
            self.on_member_down(now, new.addr, /* announced_leave */ false);
        }
        self.foca.iter_members().any(|m| m.id() == new) && self.on_member_up(now, new)
    }

    /// Forgets the departed members that have expired or exceed the limit, and their loads.
    fn prune_departed(&mut self, now: Now) {
        while let Some(run_id) = self.roster.pop_expired(now.instant) {
            if !self.roster.contains(run_id) {
                self.loads.lock().remove_member(run_id);
            }
        }
    }

    /// Adjusts foca's configuration to the current cluster size.
    fn retune(&mut self) {
        let members = self.foca.num_members();
        if members == self.tuned_member_count || self.has_left {
            return;
        }
        self.tuned_member_count = members;
        tune(&mut self.config, members);
        // `set_config` fails only if one of foca's periods changes, and `tune` leaves them alone.
        let _ = self.foca.set_config(self.config.clone());
    }

    /// Returns `true` if packets may be exchanged with `addr`. Without a secret, only loopback
    /// addresses are allowed.
    pub(super) fn is_allowed_addr(&self, addr: SocketAddr) -> bool {
        self.keys.has_secret() || addr.ip().to_canonical().is_loopback()
    }

    fn transmit(&mut self, now: Now, to: SocketAddr, data: &[u8]) {
        if to == self.me.peer_addr || !self.is_allowed_addr(to) {
            return;
        }
        // Drop the packet if the OS cannot supply a nonce; the next attempt may succeed.
        let Some(nonce) = self.nonce() else {
            return;
        };
        self.sequence += 1;
        // Use the wall clock, since the monotonic clock stops while the host is suspended.
        let seconds = now.wall.since(self.started_at).as_secs();
        let seconds = u32::try_from(seconds).unwrap_or(u32::MAX);
        let header = PacketHeader {
            run_id: self.me.id,
            seconds,
            sequence: self.sequence,
        };
        let packet = self.keys.seal_packet(nonce, header, data);
        self.traffic.packets_out += 1;
        self.traffic.bytes_out += packet.len() as u64;
        self.effects.push_back(GossipEffect::Send { to, packet });
    }

    fn nonce(&mut self) -> Option<[u8; 24]> {
        if !self.use_os_nonces {
            return Some(self.rng.random());
        }
        let mut nonce = [0; 24];
        getrandom::fill(&mut nonce).ok()?;
        Some(nonce)
    }

    /// Starts the suspicion timeout for a member and begins pinging it. The timeout is extended if
    /// this server is itself overloaded or failing its probes.
    pub(super) fn begin_suspicion(
        &mut self,
        now: Now,
        member_id: FocaId,
        incarnation: foca::Incarnation,
        timeout: Duration,
    ) {
        let addr = member_id.addr;
        let timer = Timer::ChangeSuspectToDown {
            member_id,
            incarnation,
            token: self.timer_token,
        };
        let deadline = now.instant + self.timers.health.scale(timeout);
        self.timers.add(deadline, TimerKind::Foca(timer));
        if self.pinged_suspects.insert(addr) {
            self.ping_suspect(now, addr);
        }
    }

    /// Sends a suspected member a ping that informs it of the suspicion. Repeats until the member
    /// refutes the suspicion or is declared down.
    pub(super) fn ping_suspect(&mut self, now: Now, addr: SocketAddr) {
        let is_suspect =
            |m: &&foca::Member<FocaId>| m.id().addr == addr && m.state() == foca::State::Suspect;
        let Some(suspect) = self.foca.iter_members().find(is_suspect).cloned() else {
            self.pinged_suspects.remove(&addr);
            return;
        };
        let header = foca::Header {
            src: self.foca.identity().clone(),
            src_incarnation: self.runtime.incarnation,
            dst: suspect.id().clone(),
            message: foca::Message::Ping(0),
        };
        let mut data = Vec::with_capacity(MIN_PACKET_LIMIT);
        let encoded = self.codec.encode_header(&header, &mut data).and_then(|()| {
            // The number of member updates that follow.
            data.put_u16(1);
            self.codec.encode_member(&suspect, &mut data)
        });
        if encoded.is_ok() {
            self.transmit(now, addr, &data);
        }
        let deadline = now.instant + SUSPECT_PING_PERIOD;
        self.timers.add(deadline, TimerKind::PingSuspect(addr));
    }

    /// Announces this server to each selected seed, and prunes expired state. A seed is an address
    /// from discovery, and is selected only if no live member has that address.
    ///
    /// An isolated server contacts seeds and former members on every call. Otherwise one seed is
    /// contacted every [`SEED_RETRY_ROUNDS`] calls.
    pub(super) fn contact_seeds(&mut self, now: Now) {
        self.prune_departed(now);
        if self.timers.len() > 2 * MAX_MEMBERS {
            self.drop_obsolete_timers();
        }

        self.seed_rounds = self.seed_rounds.wrapping_add(1);
        let is_isolated = self.foca.num_members() == 0;
        let max_seeds = if is_isolated {
            MAX_SEEDS_PER_ROUND
        } else {
            usize::from(self.seed_rounds.is_multiple_of(SEED_RETRY_ROUNDS))
        };
        let mut targets = Vec::with_capacity(MAX_SEEDS_PER_ROUND + 2);
        for _ in 0..self.seeds.len() {
            self.seeds.rotate_left(1);
            if let Some(&seed) = self.seeds.back()
                && self.roster.live_at(seed).is_none()
                && targets.len() < max_seeds
            {
                targets.push(seed);
            }
        }
        if is_isolated {
            let former_members: Vec<_> = self
                .foca
                .iter_membership_state()
                .map(|m| m.id().addr)
                .collect();
            if !former_members.is_empty() {
                targets.extend(
                    (0..2).map(|_| former_members[self.rng.random_range(0..former_members.len())]),
                );
            }
        }

        for addr in targets {
            let seed = FocaId::placeholder(addr);
            let _ = self.with_foca(now, |foca, runtime| foca.announce(seed, runtime));
        }
    }

    fn schedule_member_request(&mut self, now: Now) {
        if !self.member_request_scheduled {
            self.member_request_scheduled = true;
            let deadline = now.instant + MEMBER_REQUEST_DELAY;
            self.timers.add(deadline, TimerKind::RequestMembers);
        }
    }

    /// Requests the member list from a random member, or contacts the seeds if there are no
    /// members.
    pub(super) fn request_members(&mut self, now: Now) {
        self.member_request_scheduled = false;
        let members = self.foca.num_members();
        if members == 0 {
            return self.contact_seeds(now);
        }
        let index = self.rng.random_range(0..members);
        let Some(member) = self.foca.iter_members().nth(index).map(|m| m.id().clone()) else {
            return;
        };
        let _ = self.with_foca(now, |foca, runtime| foca.announce(member, runtime));
    }

    /// Drops the `RemoveDown` timers of dead members whose address now belongs to a newer identity.
    fn drop_obsolete_timers(&mut self) {
        let key = |id: &FocaId| (id.addr, id.member.id, id.member.generation);
        let down = self
            .foca
            .iter_membership_state()
            .filter(|m| m.state() == foca::State::Down);
        let down: BTreeSet<_> = down.map(|m| key(m.id())).collect();
        self.timers.retain(|kind| match kind {
            TimerKind::Foca(Timer::RemoveDown(id)) => down.contains(&key(id)),
            _ => true,
        });
    }
}
