//! Mapping between request names and the class names used by legacy Python clients.
//!
//! The mapping is purely textual: no class is ever loaded, and only request classes are accepted.

use super::MAX_TYPE_NAME_BYTES;

/// Words that are upper case in class names.
const ACRONYMS: &[&str] = &["uuid"];

/// The default module prefix: the part of a class name before `requests`, as in
/// `pc_protocol.mrequests.OpenRequest`.
pub const DEFAULT_MODULE_PREFIX: &str = "pc_protocol.m";

/// A parsed request class name of the form `{module_prefix}requests.{stem}Request`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestClass<'a> {
    /// Everything before `requests`, such as `pc_protocol.m`.
    pub module_prefix: &'a str,
    /// The class name without the `Request` suffix.
    pub stem: &'a str,
}

impl<'a> RequestClass<'a> {
    /// Parses a class name. Returns `None` if it is not a request class.
    pub fn parse(class: &'a str) -> Option<Self> {
        if class.len() > MAX_TYPE_NAME_BYTES || !class.split('.').all(is_identifier) {
            return None;
        }
        let (module_path, name) = class.rsplit_once('.')?;
        let stem = name
            .strip_suffix("Request")
            .filter(|stem| !stem.is_empty())?;
        let module_prefix = module_path
            .strip_suffix("requests")
            .filter(|module_prefix| is_module_prefix(module_prefix))?;
        Some(RequestClass {
            module_prefix,
            stem,
        })
    }

    /// Returns the request name that corresponds to the stem: `big-thing` for `BigThing`, `uuid`
    /// for `UUID`.
    pub fn name(&self) -> String {
        stem_to_name(self.stem)
    }

    /// Returns the name of the corresponding response class.
    pub fn response_class(&self) -> String {
        response_class(self.module_prefix, self.stem)
    }
}

/// Returns `true` if `module_prefix` may precede `requests`: a module path, optionally followed by
/// `m` or `p`.
pub fn is_module_prefix(module_prefix: &str) -> bool {
    let (module_path, letter) = module_prefix
        .rsplit_once('.')
        .unwrap_or(("", module_prefix));
    let is_path_valid = !module_prefix.contains('.') || module_path.split('.').all(is_identifier);
    matches!(letter, "" | "m" | "p") && is_path_valid
}

/// Returns the full name of a request class.
pub fn request_class(module_prefix: &str, stem: &str) -> String {
    format!("{module_prefix}requests.{stem}Request")
}

/// Returns the full name of a response class.
pub fn response_class(module_prefix: &str, stem: &str) -> String {
    format!("{module_prefix}responses.{stem}Response")
}

/// Returns the name of the data class nested in a request or response class.
pub fn data_class(class: &str) -> String {
    let name = class.rsplit('.').next().unwrap_or(class);
    let stem = name
        .strip_suffix("Request")
        .or_else(|| name.strip_suffix("Response"))
        .unwrap_or(name);
    format!("{class}.{stem}Data")
}

/// Converts a CamelCase stem to a kebab-case request name. An acronym counts as one word.
fn stem_to_name(stem: &str) -> String {
    let bytes = stem.as_bytes();
    let mut name = String::with_capacity(stem.len() + 8);
    for (at, ch) in stem.chars().enumerate() {
        let before = at.checked_sub(1).and_then(|at| bytes.get(at));
        let after = bytes.get(at + 1);
        let starts_word = ch.is_ascii_uppercase()
            && match before {
                None | Some(b'_') => false,
                Some(b'A'..=b'Z') => after.is_some_and(u8::is_ascii_lowercase),
                Some(_) => true,
            };
        if starts_word {
            name.push('-');
        }
        name.push(ch.to_ascii_lowercase());
    }
    name
}

/// Converts a request name to a class stem. Returns `None` if the conversion is not reversible. For
/// example, `a-b` would become `AB`, which converts back to `ab`.
pub fn name_to_stem(name: &str) -> Option<String> {
    let to_stem = |acronyms: &[&str]| {
        let mut stem = String::with_capacity(name.len());
        for word in name.split('-') {
            if acronyms.contains(&word) {
                stem.push_str(&word.to_ascii_uppercase());
                continue;
            }
            let mut chars = word.chars();
            stem.extend(chars.next().map(|first| first.to_ascii_uppercase()));
            stem.push_str(chars.as_str());
        }
        Some(stem).filter(|stem| is_identifier(stem) && stem_to_name(stem) == name)
    };
    to_stem(ACRONYMS).or_else(|| to_stem(&[]))
}

/// Returns `true` if `word` is an ASCII Python identifier.
fn is_identifier(word: &str) -> bool {
    let is_valid_start = |b: &u8| b.is_ascii_alphabetic() || *b == b'_';
    word.as_bytes().first().is_some_and(is_valid_start)
        && word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn class_maps_to_request_name() {
        for (class, name, response) in [
            (
                "pc_protocol.mrequests.OpenRequest",
                "open",
                "pc_protocol.mresponses.OpenResponse",
            ),
            (
                "pc_protocol.prequests.UUIDRequest",
                "uuid",
                "pc_protocol.presponses.UUIDResponse",
            ),
            (
                "a.b.requests.NormalizeRequest",
                "normalize",
                "a.b.responses.NormalizeResponse",
            ),
            (
                "mrequests.BigThingRequest",
                "big-thing",
                "mresponses.BigThingResponse",
            ),
            (
                "requests.HTTPServer2XRequest",
                "http-server2-x",
                "responses.HTTPServer2XResponse",
            ),
            (
                "requests.snake_Case_BRequest",
                "snake_case_b",
                "responses.snake_Case_BResponse",
            ),
        ] {
            let parsed = RequestClass::parse(class).expect(class);
            assert_eq!(
                (parsed.name().as_str(), parsed.response_class().as_str()),
                (name, response)
            );
        }
    }

    #[test]
    fn name_maps_to_stem_if_reversible() {
        for (name, stem) in [
            ("uuid", "UUID"),
            ("ping", "Ping"),
            ("big-thing", "BigThing"),
            ("x-uuid", "XUuid"),
            ("a", "A"),
        ] {
            assert_eq!(name_to_stem(name).as_deref(), Some(stem));
        }
        for name in [
            "",
            "a-b",
            "-",
            "x--y",
            "Big",
            "team.build",
            "2fa",
            "big-2fa",
            "ü",
            "a b",
            "-x",
            "x-",
        ] {
            assert_eq!(name_to_stem(name), None, "{name}");
        }
    }

    #[test]
    fn non_request_classes_are_rejected() {
        let long = format!("{}.requests.XRequest", "m".repeat(MAX_TYPE_NAME_BYTES));
        for class in [
            "",
            ".",
            "OpenRequest",
            "pc_protocol.mrequests.Open",
            "pc_protocol.mrequests.Request",
            "pc_protocol.mresponses.OpenResponse",
            "pc_protocol.xrequests.OpenRequest",
            "pc_protocol..mrequests.OpenRequest",
            ".mrequests.OpenRequest",
            "pc protocol.mrequests.OpenRequest",
            "pc_protocol.mrequests.Open\"Request",
            "pc_protocol.mrequests.Öffnungs.Request",
            "os.system",
            "builtins.eval",
            &long,
        ] {
            assert_eq!(RequestClass::parse(class), None, "{class}");
        }
    }

    #[test]
    fn data_class_is_nested_in_message_class() {
        assert_eq!(
            data_class("pc_protocol.mresponses.OpenResponse"),
            "pc_protocol.mresponses.OpenResponse.OpenData"
        );
        assert_eq!(
            data_class("requests.UUIDRequest"),
            "requests.UUIDRequest.UUIDData"
        );
        assert_eq!(
            data_class("pc_protocol.error.ErrorResponse"),
            "pc_protocol.error.ErrorResponse.ErrorData"
        );
    }

    proptest! {
        #[test]
        fn names_round_trip(words in prop::collection::vec("[a-z][a-z0-9]{1,7}|uuid", 1..5)) {
            let name = words.join("-");
            let stem = name_to_stem(&name).expect("whole words have a stem");
            let class = request_class(DEFAULT_MODULE_PREFIX, &stem);
            let parsed = RequestClass::parse(&class).expect("the class of a request");
            prop_assert_eq!(parsed.name(), name);
            let expected = response_class(DEFAULT_MODULE_PREFIX, &stem);
            prop_assert_eq!(parsed.response_class(), expected);
        }

        #[test]
        fn stems_round_trip(stem in "[A-Z][A-Za-z0-9_]{0,20}") {
            let name = stem_to_name(&stem);
            if let Some(restored) = name_to_stem(&name) {
                prop_assert_eq!(stem_to_name(&restored), name);
            }
        }

        /// Parsing never panics, and an accepted class name can be rebuilt from its parts.
        #[test]
        fn arbitrary_classes_parse_safely(
            class in r#"[a-zR.m"\\\x00ü_]{0,12}(\.[mpx]?requests)?\.?[A-Za-z"ß]{0,8}(Request)?"#,
        ) {
            if let Some(parsed) = RequestClass::parse(&class) {
                prop_assert_eq!(request_class(parsed.module_prefix, parsed.stem), class.clone());
                prop_assert!(class.is_ascii() && !class.contains(['"', '\\', ' ']));
            }
            let _ = (stem_to_name(&class), name_to_stem(&class), data_class(&class));
        }
    }
}
