//! Questions: who may answer them, and how else they end.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{HOUR, MINUTE, SECOND, World, simulate};
use hubbub_tests::{Client, Encoding};
use serde_json::{Value, json};

simulate!(
    only_an_answer_by_a_person_ends_the_wait_with_a_choice,
    first_answer_counts_and_the_others_see_it,
    question_outlasts_an_outage_but_not_its_asker,
    question_ends_with_its_request,
    retry_keeps_the_question_of_a_broken_request,
    question_expires_and_escalates_like_an_alert,
    questions_are_neither_bundled_nor_counted,
    question_to_one_person_is_theirs_alone,
    question_that_nobody_would_get_fails_at_once,
    question_without_its_text_is_withdrawn,
    invalid_questions_are_refused,
);

/// A hub on which `ann` is on call for `deploys`, and the program `ci` may only write there.
struct Team {
    f: Fixture,
    ann: Client,
    ci: Client,
    ci_token: String,
    /// The private topic of `ann`.
    topic: String,
}

impl Team {
    fn start(world: &World) -> Team {
        let mut f = Fixture::with_accounts(world.hub());
        let mut ann = f.account("ann", "role=member");
        let url = text(&ann.call("contact add ntfy").json()["topic_url"]);
        f.run("policy set deploys channels=deploys person:ann");
        f.run("account add ci can=write=deploys,write=person:ann");
        let ci_token = f.token("ci");
        Team {
            ci: f.login(&ci_token),
            topic: url.rsplit('/').next().unwrap().to_owned(),
            f,
            ann,
            ci_token,
        }
    }

    /// Returns the messages that the ntfy app of `ann` has about `question`.
    fn phone(&self, world: &World, question: &str) -> Vec<Value> {
        world.advance(SECOND);
        let mut socket = self.f.hub.socket();
        socket.send(format!("GET /{}/json?poll=1 HTTP/1.0\r\n\r\n", self.topic));
        let body = String::from_utf8(socket.read_to_end()).unwrap();
        let lines = body.lines().filter(|line| line.contains(question));
        lines.map(|line| line.parse().unwrap()).collect()
    }

    /// Returns the path to which the first button of a question posts.
    fn first_button(&self, world: &World, question: &str) -> String {
        let url = text(&self.phone(world, question)[0]["actions"][0]["url"]);
        url[url.find("/v1/").unwrap()..].to_owned()
    }

    fn current(&mut self, alert: &Value) -> Value {
        self.f.alert("deploys", &text(&alert["key"]))
    }
}

fn request(channel: &str, text: &str) -> Value {
    json!({"op": "ask", "channel": channel, "text": text, "once": "1"})
}

fn ask(client: &mut Client, channel: &str, text: &str) -> Value {
    client.call_json(request(channel, text)).json()["alert"].clone()
}

fn wait(client: &mut Client, alert: &Value) -> Value {
    let command = json!({"op": "await", "channel": alert["channel"], "key": alert["key"]});
    client.call_json(command).json().clone()
}

/// Returns every command that changes `alert` or looks as if it could. Only the first is an answer.
fn changes(alert: &Value) -> Vec<Value> {
    let (id, key) = (&alert["id"], &alert["key"]);
    let command = |action| json!({"op": "alert", "action": action, "channel": "deploys", "key": key, "text": "yes"});
    let publish = |state, name: &str, value| {
        let headers = json!({"alert": state, "sequence": key, name: value});
        json!({"op": "publish", "channel": "deploys", "data": "yes", "headers": headers})
    };
    let mut changes = vec![
        json!({"op": "answer", "alert_id": id, "choice": "YES"}),
        json!({"op": "answer", "alert_id": id, "choice": "sure"}),
        json!({"op": "await", "channel": "deploys", "key": key, "withdraw": true}),
        json!({"op": "edit", "channel": "deploys", "message_id": alert["message"], "data": "Tea?"}),
        publish("resolved", "alert-answer", "yes"),
        publish("open", "alert-choices", "yes"),
        publish(
            "resolved",
            "alert-members",
            r#"{"sender":"","firing":{"a":0},"omitted":0,"resolved":{},"ended_ms":0}"#,
        ),
        publish("open", "alert-routing-key", "1"),
    ];
    changes.extend(["open", "ack", "escalate", "resolve", "note"].map(command));
    changes.extend(["open", "acked", "resolved"].map(|state| publish(state, "title", "yes")));
    changes
}

fn only_an_answer_by_a_person_ends_the_wait_with_a_choice(world: &World) {
    let mut team = Team::start(world);
    let f = &mut team.f;
    f.run("deny everyone >");
    f.run("account add bob role=member");
    f.run("account add eve can=read=deploys correct-horse");
    f.run("account add joe can=write=deploys correct-horse");
    f.run("account add bot can=read-write=deploys");
    let asking_token = f.token("bob");
    let credentials = [
        ("the person on call", f.token("ann"), true),
        ("an admin", f.token("root"), true),
        ("another login of the asker", f.token("bob"), true),
        ("the login that has asked", asking_token.clone(), false),
        ("a reader who is not paged", f.token("eve"), false),
        ("a person who cannot read", f.token("joe"), false),
        ("a program", f.token("bot"), false),
        ("a program that only writes", f.token("ci"), false),
        (
            "a restricted token",
            f.token("ann can=read-write=deploys"),
            false,
        ),
    ];
    let logins = credentials.map(|(who, token, may)| (who, format!("login {token}"), may));
    let others = [
        ("the operator", format!("operator {}", f.hub.token), true),
        ("a visitor", "ping".to_owned(), false),
    ];
    let mut asker = f.login(&asking_token);

    for (who, login, may_answer) in logins.iter().chain(&others) {
        for index in 0..changes(&Value::Null).len() {
            let question = format!("Deploy for {who} by change {index}?");
            let mut alert = ask(&mut asker, "deploys", &question);
            alert["message"] = team.f.run("history deploys 1")["messages"][0]["id"].clone();
            let change = changes(&alert).swap_remove(index);
            let mut client = team.f.hub.client(Encoding::Json);
            client.call(login).ok();
            client.call_json(change.clone());

            let after = team.current(&alert);
            let expected = (*may_answer && index == 0).then_some("yes");
            assert_eq!(
                after["question"]["answer"].as_str(),
                expected,
                "{who}: {change}"
            );
            assert_eq!(after["text"], question, "{who}: {change}");
            team.f.run(&format!(
                "alert resolve deploys key={}",
                text(&alert["key"])
            ));
            world.advance(SECOND);
        }
    }

    let alert = ask(&mut asker, "deploys", "Deploy by link?");
    world.advance(10 * SECOND);
    let button = team.first_button(world, "by link");
    let (link, _) = button.split_once('?').unwrap();
    for (request, body, expected) in [
        (format!("GET {button}"), "", None),
        (format!("POST {link}/call"), "Digits=1", None),
        (format!("POST {link}"), "answer=yes", None),
        (format!("POST {link}?answer=sure"), "", None),
        (format!("POST {link}x?answer=yes"), "", None),
        (format!("POST {button}"), "", Some("yes")),
    ] {
        team.f.hub.http(&request, &[], body);
        let answer = &team.current(&alert)["question"]["answer"];
        assert_eq!(answer.as_str(), expected, "{request}");
    }
}

fn first_answer_counts_and_the_others_see_it(world: &World) {
    let mut team = Team::start(world);
    let mut bob = team.f.account("bob", "role=member");
    let alert = ask(&mut team.ci, "deploys", "Deploy 4.2?");
    assert_eq!(
        ask(&mut team.ci, "deploys", "Deploy 4.2?")["id"],
        alert["id"]
    );
    let [page] = &team.phone(world, "4.2")[..] else {
        panic!("a repeated request asks once");
    };
    assert_eq!(page["title"], "Question: Deploy 4.2? (deploys)");
    let yes = team.first_button(world, "4.2");

    bob.call(&format!("answer {} no", alert["id"])).ok();
    let late = team
        .f
        .hub
        .http(&format!("POST {yes}"), &["Accept: text/plain"], "");
    assert_eq!(
        (late.status, &*late.body),
        (409, "Too late. Answered no by bob.")
    );
    let (_, refusal) = team
        .ann
        .call(&format!("answer {} yes", alert["id"]))
        .error();
    assert!(refusal.contains("was answered no by bob"), "{refusal}");

    let ended = &wait(&mut team.ci, &alert)["alert"];
    assert_eq!(
        [&ended["question"]["answer"], &ended["resolved_by"]],
        ["no", "bob"]
    );
    let follow_up = &team.phone(world, "4.2")[1];
    assert_eq!(
        follow_up["title"],
        "Answered no by bob: Deploy 4.2? (deploys)"
    );
    assert_eq!(follow_up["sequence_id"], page["sequence_id"]);

    // Only a prompt retry of the very same request gets that answer.
    assert_eq!(
        ask(&mut team.ci, "deploys", "Deploy 4.2?")["id"],
        alert["id"]
    );
    let mut titled = request("deploys", "Deploy 4.2?");
    titled["headers"] = json!({"title": "Shop"});
    assert_eq!(team.ci.call_json(titled).json()["alert"]["state"], "open");
    world.advance(2 * MINUTE);
    let mut rerun = team.f.login(&team.ci_token);
    assert_eq!(ask(&mut rerun, "deploys", "Deploy 4.2?")["state"], "open");
}

fn question_outlasts_an_outage_but_not_its_asker(world: &World) {
    let mut team = Team::start(world);
    let alert = ask(&mut team.ci, "deploys", "Deploy 4.2?");
    let yes = team.first_button(world, "4.2");
    team.f.hub.kill();
    world.suspend(10 * MINUTE);
    team.f = Fixture::start(world.hub());
    world.advance(20 * SECOND);
    team.ci = team.f.login(&team.ci_token);
    wait(&mut team.ci, &alert);
    team.f.hub.freeze(42 * SECOND);
    world.advance(50 * SECOND);
    team.f.operator = team.f.hub.operator();
    team.ci = team.f.login(&team.ci_token);
    for _ in 0..10 {
        assert_eq!(wait(&mut team.ci, &alert)["alert"]["state"], "open");
    }

    world.advance(21 * SECOND);
    assert_eq!(team.f.unresolved(), NOTHING);
    let late = team.f.hub.http(&format!("POST {yes}"), &[], "");
    assert!(
        late.status == 410 && late.body.contains("was withdrawn"),
        "{late:?}"
    );
    let messages = team.phone(world, "4.2");
    assert_eq!(
        messages.last().unwrap()["title"],
        "Withdrawn: Deploy 4.2? (deploys)"
    );
    assert!(text(&wait(&mut team.ci, &alert)["summary"]).contains("its asker had gone"));
}

fn question_ends_with_its_request(world: &World) {
    let mut team = Team::start(world);
    let mut socket = team.f.hub.socket();
    socket.send(format!(
        "POST /v1/ask/deploys HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\
         Content-Length: 3\r\n\r\nGo?",
        team.ci_token
    ));
    world.advance(35 * SECOND);
    assert_eq!(team.f.unresolved().len(), 1);
    drop(socket);
    world.advance(10 * SECOND);
    assert_eq!(team.f.unresolved(), NOTHING);
}

fn retry_keeps_the_question_of_a_broken_request(world: &World) {
    let mut team = Team::start(world);
    let request = format!(
        "POST /v1/ask/deploys HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\
         Idempotency-Key: 7\r\nContent-Length: 3\r\n\r\nGo?",
        team.ci_token
    );
    for _ in 0..4 {
        let mut socket = team.f.hub.socket();
        socket.send(request.clone());
        world.advance(15 * SECOND);
        assert_eq!(team.f.unresolved().len(), 1);
    }
    world.advance(31 * SECOND);
    assert_eq!(team.f.unresolved(), NOTHING);
}

fn question_expires_and_escalates_like_an_alert(world: &World) {
    let mut team = Team::start(world);
    let bob = team.f.person("bob");
    team.f
        .run("policy set deploys channels=deploys person:ann 20s=person:bob");
    let path = "POST /v1/ask/deploys?wait=40s&choice=left,right";
    let token = format!("Authorization: Bearer {}", team.ci_token);
    let response = team.f.hub.http(path, &[&token], "Which way?");
    assert_eq!(
        (response.status, &*response.body),
        (410, "question 1 got no answer in time\n")
    );
    let expected = ["alert.escalated Which way?", "alert.resolved Which way?"];
    assert_eq!(team.f.pages(&bob), expected);
}

fn questions_are_neither_bundled_nor_counted(world: &World) {
    let mut team = Team::start(world);
    team.f.run("silence deploys 1h");
    let _subscriber = team.f.subscriber("deploys");
    let mut questions = Vec::new();
    for number in 0..24 {
        team.f
            .run(&format!("alert open deploys disk {number} is full"));
        if number % 8 == 4 {
            questions.push(ask(&mut team.ci, "deploys", &format!("Deploy {number}?")));
        }
    }
    team.f.run("silence deploys off");
    for alert in questions.iter().cycle().take(6) {
        let renewal = json!({"op": "await", "channel": "deploys", "key": alert["key"]});
        team.f.login(&team.ci_token).send_json(renewal);
        world.advance(8 * SECOND);
    }

    assert!(!team.phone(world, "more alerts").is_empty());
    let titles = team.phone(world, "Deploy").into_iter();
    let mut titles = Vec::from_iter(titles.map(|message| text(&message["title"])));
    titles.sort();
    assert_eq!(
        titles,
        [12, 20, 4].map(|number| format!("Question: Deploy {number}? (deploys)"))
    );
    let counted = "SELECT count(DISTINCT alert) FROM alert_fact";
    assert_eq!(world.sql(counted), ["24"]);
}

fn question_to_one_person_is_theirs_alone(world: &World) {
    let mut team = Team::start(world);
    let route = team.f.webhook(">", "route", "");
    let admin = team.f.contact("root", "root", "");
    let alert = ask(&mut team.ci, "@ann", "Is this you?");
    let title = &team.phone(world, "this you")[0]["title"];
    assert_eq!(title, "Question: Is this you? (Questions for you)");
    let answer = format!("answer {} yes", alert["id"]);
    let root_token = team.f.token("root");
    for mut other in [team.f.login(&root_token), team.f.hub.operator()] {
        assert_eq!(other.call("alerts").json()["total"], 0);
        assert_eq!(other.call(&answer).code(), "bad-argument");
    }
    assert_eq!(
        team.ci.call_json(request("@root", "You?")).code(),
        "not-allowed"
    );

    assert_eq!(team.ann.call("alerts").json()["alerts"][0]["mine"], true);
    team.ann.call(&answer).ok();
    assert_eq!(
        wait(&mut team.ci, &alert)["alert"]["question"]["answer"],
        "yes"
    );
    for other in [route, admin] {
        assert_eq!(team.f.pages(&other), NOTHING);
    }
}

fn question_that_nobody_would_get_fails_at_once(world: &World) {
    let mut team = Team::start(world);
    team.f.run("account add bob role=member");
    team.f.run("silence deploys 2h");
    team.f.webhook(">", "log", "");
    for recipient in ["deploys", "other", "@bob"] {
        let (_, error) = team
            .f
            .operator
            .call_json(request(recipient, "Anybody?"))
            .error();
        assert!(error.starts_with("nobody would be asked"), "{error}");
    }
    assert_eq!(team.f.unresolved(), NOTHING);

    world.fast_forward(HOUR + MINUTE);
    assert_eq!(ask(&mut team.ci, "deploys", "Later?")["paging"], "silenced");
}

fn question_without_its_text_is_withdrawn(world: &World) {
    let mut team = Team::start(world);
    let alert = ask(&mut team.ci, "deploys", "Use the password hunter2?");
    let id = text(&team.f.run("history deploys")["messages"][0]["id"]);
    team.f.run(&format!("redact deploys {id}"));
    assert_eq!(
        team.ann.call(&format!("answer {} yes", alert["id"])).code(),
        "bad-argument"
    );
    let ended = &wait(&mut team.ci, &alert)["alert"];
    assert!(ended["state"] == "resolved" && ended["question"]["answer"].is_null());
}

fn invalid_questions_are_refused(world: &World) {
    let mut team = Team::start(world);
    for (name, value, expected) in [
        ("text", json!(" "), "needs a text"),
        ("text", json!("?".repeat(5000)), "at most 4096 bytes"),
        ("choices", json!(["a", "b", "c", "d"]), "at most 3 choices"),
        ("choices", json!(["No", "no"]), "must differ"),
        ("choices", json!(["a\nb"]), "one line"),
        ("wait", json!("0s"), "wait must be"),
        ("channel", json!("other"), "permission denied"),
    ] {
        let mut command = request("deploys", "Deploy?");
        command[name] = value;
        let (_, error) = team.ci.call_json(command).error();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(team.f.unresolved(), NOTHING);
}
