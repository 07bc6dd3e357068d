//! The hub's commands as requests: `GET /v1/history?channel=ops`, or `POST /v1/history` with their arguments as a JSON
//! object. The table of commands says what there is.

use super::problem::Problem;
use super::request::Request;
use hubbub_shared::command::{Command, Kind, Spoken, Value, Verb, MAX_ARGS, VERBS};
use hubbub_shared::encoding::{json, lossy};
use hubbub_shared::Op;
use std::borrow::Cow;

/// What these change or begin ends with the connection, so they need one that stays.
const OF_A_CONNECTION: [Op; 14] = [
    Op::Hello,
    Op::Name,
    Op::Whoami,
    Op::Connected,
    Op::Subscribe,
    Op::Unsubscribe,
    Op::Ack,
    Op::Nack,
    Op::Working,
    Op::Serve,
    Op::Unserve,
    Op::Respond,
    Op::Login,
    Op::Close,
];

/// These change nothing, so that a request without a body may ask for them.
const QUESTIONS: &[Op] = &[
    Op::Help,
    Op::Ip,
    Op::Whois,
    Op::Clients,
    Op::Servers,
    Op::Channels,
    Op::Groups,
    Op::Who,
    Op::History,
    Op::Schedules,
    Op::Services,
    Op::Reverse,
    Op::Ping,
    Op::Stats,
    Op::Access,
    Op::Retained,
    Op::Sessions,
    Op::Topic,
    Op::Welcome,
];

/// The commands that can be requested.
pub fn offered() -> impl Iterator<Item = &'static Verb> {
    VERBS.iter().filter(|verb| verb.spoken != Spoken::TextOnly && !OF_A_CONNECTION.contains(&verb.op))
}

/// Whether a command may be a GET request.
pub fn is_question(verb: &Verb) -> bool {
    QUESTIONS.contains(&verb.op)
}

/// The command at `/v1/NAME`.
pub fn find(name: &str) -> Result<&'static Verb, Problem> {
    if let Some(verb) = offered().find(|verb| verb.name == name) {
        return Ok(verb);
    }
    Err(match VERBS.iter().find(|verb| verb.name == name && verb.spoken != Spoken::TextOnly) {
        Some(_) => Problem::new(
            40000,
            format!("{name} needs a connection that stays: use the WebSocket /v1/connect"),
        ),
        None => Problem::new(40401, format!("there is no /v1/{name}; /openapi.json lists all")),
    })
}

/// The arguments of a request as text, for as long as the command lives.
#[allow(clippy::large_enum_variant)] // one lives on the stack per request; a box would cost an allocation
pub enum Arguments<'a> {
    /// From the query, in the order of the verb's arguments.
    Words([Option<Cow<'a, str>>; MAX_ARGS]),
    /// A whole JSON command.
    Json(String),
}

impl<'a> Arguments<'a> {
    /// Reads them.
    pub fn read(verb: &'static Verb, request: &Request<'a>, body: &[u8]) -> Result<Arguments<'a>, Problem> {
        if !matches!(request.method, "GET" | "POST" | "PUT") || request.method == "GET" && !is_question(verb)
        {
            return Err(Problem::new(40500, format!("send a POST request to /v1/{}", verb.name)));
        }
        if body.trim_ascii().is_empty() {
            let mut words: [Option<Cow<'a, str>>; MAX_ARGS] = Default::default();
            for (name, value) in request.pairs().filter(|(name, _)| name != "auth") {
                let at = verb.args.iter().position(|arg| arg.name == name).ok_or_else(|| {
                    let names: Vec<_> = verb.args.iter().map(|arg| arg.name).collect();
                    let message =
                        format!("{} has no argument {name:?}; it takes {}", verb.name, names.join(", "));
                    Problem::new(40000, message)
                })?;
                words[at] = Some(value);
            }
            // A question with something to set would change it.
            if request.method == "GET" && matches!(verb.op, Op::Topic | Op::Welcome) && words[1].is_some() {
                return Err(Problem::new(40500, format!("send a POST request to change the {}", verb.name)));
            }
            return Ok(Arguments::Words(words));
        }
        let body = if verb.args.iter().any(|arg| arg.kind == Kind::Data) {
            lossy::decode(body)
        } else {
            std::str::from_utf8(body).map_err(|_| Problem::new(40011, "the body is not UTF-8"))?.into()
        };
        let Some(rest) = body.trim().strip_prefix('{') else {
            return Err(Problem::new(40024, "the body must be a JSON object with the arguments"));
        };
        let comma = if rest.trim_start().starts_with('}') { "" } else { "," };
        Ok(Arguments::Json(format!(r#"{{"op":"{}"{comma}{rest}"#, verb.name)))
    }

    /// The command, without an id: the reply is the response.
    pub fn command(&self, verb: &'static Verb) -> Result<Command<'_>, Problem> {
        match self {
            Arguments::Json(text) => {
                let command = json::parse(text).map_err(|misread| Problem::from(misread.refusal))?;
                Ok(Command { id: None, ..command })
            }
            Arguments::Words(words) => {
                let mut values = [None; MAX_ARGS];
                for (value, word) in values.iter_mut().zip(words) {
                    *value = word.as_deref().map(Value::Text);
                }
                let missing =
                    verb.args.iter().zip(&values).find(|(arg, value)| arg.required && value.is_none());
                if let Some((arg, _)) = missing {
                    return Err(Problem::new(40000, format!("{} needs {}", verb.name, arg.name)));
                }
                Ok(Command { verb, id: None, values })
            }
        }
    }
}
