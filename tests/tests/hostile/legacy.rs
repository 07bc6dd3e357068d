//! The same for the listeners of older systems: noise, claims that are not honoured, drips, resets, and more clients than
//! there is room for. The canary sings on the client port.

use crate::{endure, SLACK};
use hubbub_tests::{hub, noise, wait, Hub, Socket};

const SYSTEMS: [&str; 3] = ["blob", "fleet", "points"];

fn with_legacy(options: &[&str]) -> Hub {
    let listeners =
        SYSTEMS.iter().flat_map(|system| ["--legacy".to_owned(), format!("{system}=127.0.0.1:0")]);
    hub::builder().args(listeners).args(options.iter().copied()).start()
}

#[test]
fn noise_at_a_door_ends_its_own_connection_at_the_most() {
    let hub = with_legacy(&["--idle-timeout", "2s"]);
    endure(&hub, SLACK, |hub| {
        for round in 0..100 {
            for system in SYSTEMS {
                let mut socket = hub.legacy(system);
                let _ = socket
                    .try_send(noise(round * 7 + system.len() as u64, 1 + (round as usize * 37) % 4_000));
                socket.finish();
                socket.rest();
            }
            // The first byte makes it frames, and the rest nothing that is known.
            let mut socket = hub.socket();
            let mut frame = b"\0\0\0\x40{\"name\":\"open-req\",\"data\":".to_vec();
            frame.extend(noise(round, 200));
            let _ = socket.try_send(frame);
            socket.finish();
            socket.rest();
        }
    });
}

#[test]
fn claims_at_the_blob_door_cost_what_was_sent() {
    crate::many_descriptors();
    let hub = with_legacy(&[]);
    endure(&hub, SLACK, |hub| {
        let claims: Vec<Socket> = (0..400)
            .map(|_| {
                let mut socket = hub.legacy("blob");
                socket.send((1_u32 << 20).to_le_bytes());
                socket.send(b"{\"palindrome\": \"");
                socket
            })
            .collect();
        let mut other = hub.legacy("blob");
        other.send("{\"factor\": 75}");
        assert_eq!(other.must_line(), "[3, 5, 5]");
        drop(claims);
    });
}

#[test]
fn who_drips_into_a_door_is_closed_in_time_all_the_same() {
    let hub = with_legacy(&["--idle-timeout", "2s"]);
    endure(&hub, SLACK, |hub| {
        let mut drip = hub.legacy("blob");
        // A byte now and then, and never a whole request.
        wait::until("the connection to be closed", || drip.try_send("[").err());
        assert_eq!(hub.legacy("points").rest().len(), 81);
    });
}

#[test]
fn a_storm_at_the_doors_leaves_nothing_behind() {
    crate::many_descriptors();
    let hub = with_legacy(&[]);
    endure(&hub, SLACK, |hub| {
        for _ in 0..300 {
            SYSTEMS.iter().for_each(|system| hub.legacy(system).reset());
        }
        // Only the canary and whoever asks are left.
        wait::until("the clients to be gone", || (hub.stat("clients") <= 3).then_some(()));
    });
}

#[test]
fn whoever_is_one_too_many_at_a_door_is_closed_without_a_word() {
    let hub = with_legacy(&["--max-clients", "6"]);
    endure(&hub, SLACK, |hub| {
        let held: Vec<Socket> = (0..6).map(|_| hub.legacy("fleet")).collect();
        assert_eq!(hub.legacy("fleet").rest(), b"");
        assert_eq!(hub.legacy("points").rest(), b"");
        drop(held);
    });
    wait::until("a place to be free", || (hub.legacy("points").rest().len() == 81).then_some(()));
}
