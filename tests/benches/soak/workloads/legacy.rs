//! The four legacy protocols.

use super::{Spawner, Tokens};
use crate::worker::{Role, Worker};
use hubbub_tests::client::codec::frame;
use hubbub_tests::{Client, Socket};

pub(super) fn start(spawner: &mut Spawner<'_>, operator: &mut Client) {
    operator.call("allow everyone service:> write").ok();
    operator.call("allow everyone fleet.> write").ok();
    spawner.spawn("legacy: blob", Role::Producer, blob);
    spawner.spawn("legacy: fleet", Role::Producer, fleet);
    spawner.spawn("legacy: persistent", Role::Producer, persistent);
    spawner.spawn("legacy: points", Role::Producer, points);
}

fn blob(worker: &mut Worker, _: &Tokens) {
    worker.pause(1_000);
    let mut socket = Socket::connect(worker.addrs().blob);
    socket.send(r#"{"factor": 75}"#);
    assert_eq!(socket.expect_line(), "[3, 5, 5]");
    worker.progress();
}

fn fleet(worker: &mut Worker, _: &Tokens) {
    worker.pause(5_000);
    let mut socket = Socket::connect(worker.addrs().fleet);
    socket.send("get_cid\nfile_stats:10:50\nready\nstart\nhb\nsend_stats:12.5:0.5\ndone\n");
    assert_eq!(socket.read_lines_to_end(), ["set_cid:100", "run_tests"]);
    worker.progress();
}

fn persistent(worker: &mut Worker, _: &Tokens) {
    let mut socket = Socket::connect(worker.addrs().client);
    let mut call = |name: &str| {
        let request = format!(r#"{{"name":"{name}-req","data":{{"title":"a book"}}}}"#);
        socket.send(frame(request.as_bytes()));
        let response = socket.frame().expect("the connection closed");
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains(&format!("{name}-res")), "{response}");
    };
    call("open");
    while worker.pause(1_000) {
        call("uuid");
        worker.progress();
    }
}

fn points(worker: &mut Worker, _: &Tokens) {
    worker.pause(1_000);
    let response = Socket::connect(worker.addrs().points).read_to_end();
    assert_eq!(response.len(), 81);
    worker.progress();
}
