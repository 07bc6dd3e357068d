//! The services with something random in their answers: `points` and `uuid`.

use crate::task::{to_json, Task};
use hubbub_shared::encoding::Payload;
use hubbub_shared::points::RANDOM;
use hubbub_shared::refusal::{Code, Refusal};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

#[derive(Serialize)]
struct Points {
    bytes: String,
    a: [f64; 2],
    b: [f64; 2],
}

/// 16 random bytes and the two points that they stand for. The endpoint of the points system sends the bytes
/// alone.
pub(crate) fn points(task: &Task<'_>) -> Result<String, Refusal> {
    if !matches!(task.payload, Payload::Text("" | "{}" | "null") | Payload::Json("null" | "{}" | "\"\"")) {
        return Err(Refusal::bad_argument("points takes nothing: leave the data out, or say null"));
    }
    let mut bytes = [0; RANDOM];
    getrandom::fill(&mut bytes)
        .map_err(|_| Refusal::new(Code::Internal, "the system has no random bytes"))?;
    let [a, b] = hubbub_shared::points::points(&bytes);
    let answer = Points { bytes: bytes.iter().map(|byte| format!("{byte:02x}")).collect(), a, b };
    serde_json::to_string(&answer).map_err(|e| Refusal::new(Code::Internal, e.to_string()))
}

#[derive(Deserialize)]
struct Titled<'a> {
    #[serde(borrow)]
    title: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct Identified<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    title: Option<&'a RawValue>,
    uuid: String,
}

/// Answers `{"title":T}` with `{"title":T,"uuid":32 hex digits}`. A text is taken as the title.
pub(crate) fn uuid(task: &Task<'_>) -> Result<String, Refusal> {
    let expected = || Refusal::bad_argument(r#"uuid takes {"title":T}, a text as the title, or nothing"#);
    let object = match (task.object(), task.text()) {
        (Some(object), _) => object,
        (None, Some(text)) if text.is_empty() => "{}".into(),
        (None, Some(text)) => format!(r#"{{"title":{}}}"#, to_json(Payload::Text(&text))).into(),
        (None, None) if task.payload.as_bytes() == b"null" => "{}".into(),
        (None, None) => return Err(expected()),
    };
    let Titled { title } = serde_json::from_str(&object).map_err(|_| expected())?;
    let uuid = uuid::Uuid::now_v7().simple().to_string();
    serde_json::to_string(&Identified { title, uuid }).map_err(|_| expected())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::limits::Limits;

    #[test]
    fn an_answer_has_bytes_and_their_points() {
        let points = |payload| points(&Task::new(payload, &Limits::default()));
        let hex = |payload| {
            let answer = points(payload).expect("an answer");
            let hex = answer.split('"').nth(3).expect("the bytes").to_owned();
            let mut bytes = [0; 16];
            for (n, byte) in bytes.iter_mut().enumerate() {
                *byte = u8::from_str_radix(&hex[2 * n..2 * n + 2], 16).expect("hex digits");
            }
            let [[x0, y0], [x1, y1]] = hubbub_shared::points::points(&bytes);
            assert_eq!(answer, format!(r#"{{"bytes":"{hex}","a":[{x0:?},{y0:?}],"b":[{x1:?},{y1:?}]}}"#));
            hex
        };
        assert_ne!(hex(Payload::Json("null")), hex(Payload::Text("")));
        for payload in [Payload::Text("x"), Payload::Json("1"), Payload::Json("[]")] {
            assert!(points(payload).is_err());
        }
    }

    #[test]
    fn a_title_comes_back_with_a_uuid() {
        let uuid = |payload| uuid(&Task::new(payload, &Limits::default()));
        let title = |payload| {
            let value: serde_json::Value =
                serde_json::from_str(&uuid(payload).expect("an answer")).expect("JSON");
            assert_eq!(value["uuid"].as_str().map(str::len), Some(32));
            value["title"].clone()
        };
        assert_eq!(title(Payload::Json(r#"{"title":[1]}"#)), serde_json::json!([1]));
        assert_eq!(title(Payload::Text(r#"{"title":"x"}"#)), serde_json::json!("x"));
        assert_eq!(title(Payload::Json(r#""{\"title\":7}""#)), serde_json::json!(7));
        assert_eq!(title(Payload::Text("{no object")), serde_json::json!("{no object"));
        assert_eq!(title(Payload::Text("x\"y")), serde_json::json!("x\"y"));
        assert_eq!(title(Payload::Text("null")), serde_json::json!("null"));
        assert_eq!(title(Payload::Text("")), serde_json::Value::Null);
        assert_eq!(title(Payload::Json("null")), serde_json::Value::Null);
        assert!(uuid(Payload::Json("[1]")).is_err());
    }
}
