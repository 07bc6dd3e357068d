//! Accounts, and the conversations of a member.

use crate::job::{FLAT, Job, LINEAR, Scenario};

pub(super) fn accounts() -> Scenario {
    Scenario {
        name: "accounts with a token and a rule",
        usual: 50,
        set_up: |rig| {
            rig.call_each(rig.size, |_, n| {
                format!(
                    "account add user{n} role=member can=read-write=team{}.>",
                    n / 10
                )
            });
            rig.call_each(rig.size, |_, n| format!("token create user{n} laptop"));
            Ok(())
        },
        jobs: vec![
            Job::new("Add them", LINEAR).set_up("native"),
            Job::new("Create a token", FLAT).native("token create user7 phone{i}"),
            Job::new("Change a rule", FLAT).native("allow user7 project{i} read"),
            Job::new("Log in and publish", FLAT).http("POST /team0.chat lunch at {i}"),
            Job::new("Send a direct message", FLAT).native("msg user7 lunch at {i}"),
            Job::new("Create a private channel", FLAT).native("private create club{i} user7"),
            Job::new("List the people", LINEAR).native("people"),
            Job::new("List accounts, tokens and rules", LINEAR)
                .native("access")
                .cli("hubbub access")
                .web("/?admin=people"),
            Job::new("Export and apply the configuration", LINEAR)
                .cli("hubbub config export >hub.toml && hubbub config apply hub.toml"),
        ],
    }
}

pub(super) fn conversations() -> Scenario {
    Scenario {
        name: "conversations of a member",
        usual: 50,
        set_up: |rig| {
            rig.call("account add bob role=member correct-horse");
            rig.log_in("bob")?;
            rig.call_each(rig.size, |_, n| format!("conversation add room.{n}"));
            rig.publish_each(10 * rig.size, |rig, _| {
                let mention = if rig.rng.u8(..20) == 0 { " @bob" } else { "" };
                let channel = format!("room.{}", rig.rng.usize(..rig.size));
                (channel, rig.prose() + mention)
            })
        },
        jobs: vec![
            Job::new("Count the unread messages", LINEAR)
                .native("conversations")
                .http("GET /v1/conversations")
                .cli("hubbub unread"),
            Job::new("The web client's first load", LINEAR).web("/"),
            Job::new("Count those of one", FLAT).native("conversations room.7"),
            Job::new("Write in one, and mark it read", FLAT)
                .native("publish room.7 lunch at {i}; read room.7"),
            Job::new("Search all", FLAT).native("search bob"),
        ],
    }
}
