//! The `points` and `uuid` services.

use crate::builtin::task::{Task, to_json};
use hubbub_shared::encoding::Payload;
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::legacy::points::RANDOM_LEN;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

#[derive(Serialize)]
struct PointsResponse {
    bytes: String,
    a: [f64; 2],
    b: [f64; 2],
}

/// Returns 16 random bytes, and the two 2D points obtained by decoding them as coordinates. Clients
/// of the legacy points protocol receive only the bytes.
pub(crate) fn points(task: &Task<'_>) -> Result<String, ProtocolError> {
    if !matches!(
        task.payload,
        Payload::Text("" | "{}" | "null") | Payload::Json("null" | "{}" | "\"\"")
    ) {
        return Err(ProtocolError::bad_argument(
            "points takes no data; omit it or send null",
        ));
    }

    let mut bytes = [0; RANDOM_LEN];
    getrandom::fill(&mut bytes).map_err(|_| {
        ProtocolError::new(
            Code::Internal,
            "cannot get random bytes from the operating system",
        )
    })?;
    let [a, b] = hubbub_shared::legacy::points::decode_points(&bytes);
    let response = PointsResponse {
        bytes: hex(&bytes),
        a,
        b,
    };
    serde_json::to_string(&response).map_err(|e| ProtocolError::new(Code::Internal, e.to_string()))
}

#[derive(Deserialize)]
struct UuidRequest<'a> {
    #[serde(borrow)]
    title: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct UuidResponse<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    title: Option<&'a RawValue>,
    uuid: String,
}

/// Responds to `{"title":T}` with `{"title":T,"uuid":U}`, where `U` has 32 hexadecimal digits. A
/// plain string is used as the title.
pub(crate) fn uuid(task: &Task<'_>) -> Result<String, ProtocolError> {
    let usage_error =
        || ProtocolError::bad_argument(r#"uuid takes {"title":T}, a title string, or no data"#);
    let object = match (task.object(), task.text()) {
        (Some(object), _) => object,
        (None, Some(text)) if text.is_empty() => "{}".into(),
        (None, Some(text)) => format!(r#"{{"title":{}}}"#, to_json(Payload::Text(&text))).into(),
        (None, None) if task.payload.as_bytes() == b"null" => "{}".into(),
        (None, None) => return Err(usage_error()),
    };

    let UuidRequest { title } = serde_json::from_str(&object).map_err(|_| usage_error())?;
    let uuid = uuid::Uuid::now_v7().simple().to_string();
    serde_json::to_string(&UuidResponse { title, uuid }).map_err(|_| usage_error())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::protocol::limits::Limits;

    #[test]
    fn points_match_random_bytes() {
        let points = |payload| points(&Task::new(payload, &Limits::default()));
        let hex = |payload| {
            let response = points(payload).expect("a response");
            let hex = response.split('"').nth(3).expect("the bytes").to_owned();
            let mut bytes = [0; 16];
            for (n, byte) in bytes.iter_mut().enumerate() {
                *byte = u8::from_str_radix(&hex[2 * n..2 * n + 2], 16).expect("hex digits");
            }
            let [[x0, y0], [x1, y1]] = hubbub_shared::legacy::points::decode_points(&bytes);
            assert_eq!(
                response,
                format!(r#"{{"bytes":"{hex}","a":[{x0:?},{y0:?}],"b":[{x1:?},{y1:?}]}}"#)
            );
            hex
        };
        assert_ne!(hex(Payload::Json("null")), hex(Payload::Text("")));
        for payload in [Payload::Text("x"), Payload::Json("1"), Payload::Json("[]")] {
            assert!(points(payload).is_err());
        }
    }

    #[test]
    fn uuid_response_echoes_title() {
        let uuid = |payload| uuid(&Task::new(payload, &Limits::default()));
        let title = |payload| {
            let value: serde_json::Value =
                serde_json::from_str(&uuid(payload).expect("a response")).expect("JSON");
            assert_eq!(value["uuid"].as_str().map(str::len), Some(32));
            value["title"].clone()
        };
        assert_eq!(
            title(Payload::Json(r#"{"title":[1]}"#)),
            serde_json::json!([1])
        );
        assert_eq!(
            title(Payload::Text(r#"{"title":"x"}"#)),
            serde_json::json!("x")
        );
        assert_eq!(
            title(Payload::Json(r#""{\"title\":7}""#)),
            serde_json::json!(7)
        );
        assert_eq!(
            title(Payload::Text("{no object")),
            serde_json::json!("{no object")
        );
        assert_eq!(title(Payload::Text("x\"y")), serde_json::json!("x\"y"));
        assert_eq!(title(Payload::Text("null")), serde_json::json!("null"));
        assert_eq!(title(Payload::Text("")), serde_json::Value::Null);
        assert_eq!(title(Payload::Json("null")), serde_json::Value::Null);
        assert!(uuid(Payload::Json("[1]")).is_err());
    }
}
