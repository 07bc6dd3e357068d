//! Tests of the syntax and the meaning of conditions.

use super::condition::{Condition, NoValue};
use super::reading::Reading;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::limits::MAX_READING_JSON_BYTES;

/// 2027-01-15T08:00:00Z.
const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);

fn parse(text: &str) -> Condition {
    let mut conditions = Condition::parse_all(text).expect(text);
    assert_eq!(conditions.len(), 1);
    conditions.remove(0)
}

/// Checks each condition's verdict on `payload`.
#[track_caller]
fn check(payload: &str, cases: &[(&str, Option<bool>)]) {
    for (text, expected) in cases {
        let observation = parse(text).judge(&Reading::published(Payload::Text(payload)), NOW);
        let verdict = observation.ok().map(|observation| observation.holds);
        assert_eq!(verdict, *expected, "{text} for {payload}");
    }
}

/// <https://www.zigbee2mqtt.io/devices/SJCGQ11LM.html>, and the page "Device Availability".
#[test]
fn zigbee2mqtt() {
    let leak_sensor = r#"{"battery":100,"battery_low":false,"device_temperature":24,
        "linkquality":87,"power_outage_count":null,"update":{"state":"idle"},
        "voltage":3025,"water_leak":false}"#;
    check(
        leak_sensor,
        &[
            ("water_leak == false", Some(true)),
            ("battery_low != false", Some(false)),
            ("battery>15", Some(true)),
            ("voltage >= 3025.5", Some(false)),
            ("update.state == idle", Some(true)),
            ("power_outage_count < 3", None),
            ("update == idle", None),
            ("batery > 15", None),
        ],
    );
    check(
        r#"{"state":"offline"}"#,
        &[("state == online", Some(false)), ("== online", None)],
    );
}

/// <https://tasmota.github.io/docs/JSON-Status-Responses/>, and the page "MQTT".
#[test]
fn tasmota() {
    let sensor = r#"{"Time":"2020-01-02T10:40:13","DS18B20-1":{"Id":"0316A279C254",
        "Temperature":-18.4},"PMS5003":{"PM1":2,"PM2.5":31},"ENERGY":{"Power":[0,1250]},
        "AM2301":{"Temperature":null},"Switch1":"ON","TempUnit":"C"}"#;
    check(
        sensor,
        &[
            ("DS18B20-1.Temperature < -15", Some(true)),
            ("PMS5003.PM2.5 <= 25", Some(false)),
            ("ENERGY.Power.1 > 1000", Some(true)),
            ("ENERGY.Power.2 > 1000", None),
            ("AM2301.Temperature < 30", None),
            ("Switch1 == off", Some(false)),
        ],
    );
    check("Online", &[("== online", Some(true))]);
    check("Offline", &[("== Online", Some(false))]);
}

/// <https://shelly-api-docs.shelly.cloud/gen1/#shelly-flood-mqtt>, and Gen2's "Notifications".
#[test]
fn shelly() {
    check("true", &[("== false", Some(false))]);
    check("21.62", &[("== 21.620", Some(true))]);
    let event = r#"{"src":"shellyplus1pm-a8032ab12345","dst":"events","method":"NotifyStatus",
        "params":{"ts":1631186545.04,"switch:0":{"id":0,"apower":8.9,"output":true}}}"#;
    check(
        event,
        &[
            ("params.switch:0.apower > 5", Some(true)),
            ("params.switch:0.output == true", Some(true)),
            ("params.temperature:0.tC < 30", None),
        ],
    );
}

/// <https://esphome.io/components/mqtt/>: states are plain text.
#[test]
fn esphome() {
    check("-17.5\n", &[("< -15", Some(true)), ("!= 0", Some(true))]);
    check("", &[("contains ON", None)]);
    check("ON", &[("== OFF", Some(false))]);
    check("offline", &[("== online", Some(false))]);
    for payload in ["nan", "NaN", "-inf", "unavailable", "None", ""] {
        check(payload, &[("< -15", None), ("!= 0", None)]);
    }
}

#[test]
fn numbers_in_strings_are_numbers() {
    check(r#"{"t":"9"}"#, &[("t < 10", Some(true))]);
    check(r#""9""#, &[("< 10", Some(true))]);
}

#[test]
fn quotes_protect_spaces_and_operators() {
    check(
        r#"{"air quality":"good and clean"}"#,
        &[
            ("'air quality' == 'good and clean'", Some(true)),
            (r#""air quality" contains d c"#, Some(true)),
            (r#"contains '":"good'"#, Some(true)),
        ],
    );
    let range = Condition::parse_all("t>2 and t < 8").expect("it is valid");
    assert_eq!([&range[0].text, &range[1].text], ["t > 2", "t < 8"]);
}

#[test]
fn mistakes_are_refused_with_an_example() {
    for text in [
        "",
        "battery",
        "battery >",
        "battery = 5",
        "battery => 5",
        "battery === 5",
        "< warm",
        "< 5 °C",
        "< nan",
        "a - b > 5",
        "state == on or state == off",
        "state == on OR off",
        "a == 1 && b == 2",
        "a == 'x",
        "a == 'x' y",
        "$.a > 1",
        "a[0] > 1",
        "contains Terms and Conditions",
        "a == \u{1b}",
        "contains!=a",
    ] {
        let error = Condition::parse_all(text).expect_err(text);
        assert!(error.message.contains("'< -15'"), "{error}");
    }
}

#[test]
fn hostile_payloads_have_no_fields() {
    let deep = "[".repeat(100_000);
    let large = format!(r#"{{"a":1,"b":"{}"}}"#, "x".repeat(MAX_READING_JSON_BYTES));
    for payload in [deep, large] {
        check(&payload, &[("a > 0", None), ("> 0", None)]);
    }
}

#[test]
fn placeholders_are_unusable_unless_the_condition_names_them() {
    for value in [
        "null",
        "nan",
        "NaN",
        r#""""#,
        r#""unavailable""#,
        r#""Unknown""#,
    ] {
        let conditions = [
            "v != on",
            "v == off",
            "v < 5",
            "v != true",
            "v not contains x",
        ];
        check(
            &format!(r#"{{"v":{value}}}"#),
            &conditions.map(|it| (it, None)),
        );
    }
    check(
        "unavailable",
        &[
            ("!= on", None),
            ("!= unavailable", Some(false)),
            ("not contains unavailable", Some(false)),
            ("length() > 0", None),
        ],
    );
    check(
        r#"{"a":null,"b":{"code":7},"c":""}"#,
        &[
            ("a == null", Some(true)),
            ("b == null", Some(false)),
            ("b != on", None),
            ("c == ''", Some(true)),
        ],
    );
}

#[test]
fn only_a_partial_update_lacks_a_field() {
    for (payload, expected) in [
        ("", NoValue::Missing),
        (r#"{"b":1}"#, NoValue::Missing),
        (r#"{"a":{"u":1}}"#, NoValue::Missing),
        (r#"{"a":null}"#, NoValue::Unusable),
        (r#"{"a":{"t":2"#, NoValue::Unusable),
        ("{'a': {'t': 2}}", NoValue::Unusable),
        ("offline", NoValue::Unusable),
    ] {
        let result = parse("a.t < 5").judge(&Reading::new(payload), NOW);
        assert_eq!(result, Err(expected), "{payload}");
    }
}

#[test]
fn bad_field_costs_only_that_field() {
    for bad in [
        "nan", "-inf", "", "1e999", "None", r#""\x""#, "[nan,]", r#""}\"""#,
    ] {
        check(
            &format!(r#"{{"a":1,"t":{bad},"leak":true,}}"#),
            &[
                ("a == 1", Some(true)),
                ("t < 5", None),
                ("leak == false", Some(false)),
            ],
        );
    }
    let payload = Payload::Bytes(b"\xef\xbb\xbf{\"t\":20.6,\"unit\":\"\xb0C\"}\0");
    let observation = parse("unit == °C").judge(&Reading::published(payload), NOW);
    assert_eq!(observation.map(|it| it.holds), Ok(true));
}

#[test]
fn numbers_are_read_as_devices_write_them() {
    for (payload, number) in [
        ("20.6\0", "20.6"),
        ("20.6 °C", "20.6"),
        ("−91 dBm", "-91"),
        ("45%", "45"),
        ("12 ug/m3", "12"),
        ("20,6", "20.6"),
        ("0,125 bar", "0.125"),
        ("1013,250", "1013.25"),
    ] {
        check(payload, &[(&format!("== {number}"), Some(true))]);
    }
    check(
        r#"{"t":21,5,"l":[1,2]}"#,
        &[("t == 21.5", Some(true)), ("l.0 == 1", Some(true))],
    );
    for payload in [
        "1,234",
        "1,234.5",
        "1.234,5",
        "1 234",
        "10:30",
        "2027-01-15",
        "0xFF",
        "3 of 5",
    ] {
        check(payload, &[("> 0", None)]);
    }
}

#[test]
fn booleans_have_several_spellings() {
    for (payload, verdict) in [
        ("0", Some(true)),
        ("1", Some(false)),
        ("OFF", Some(true)),
        ("2", None),
    ] {
        check(payload, &[("== false", verdict), ("!= true", verdict)]);
    }
    check("true", &[("== 0", Some(false)), ("!= on", Some(false))]);
}

#[test]
fn searches() {
    check(
        "812 files, 10 errors",
        &[
            ("contains '0 errors'", Some(false)),
            ("contains '10 errors'", Some(true)),
            ("contains 81", Some(true)),
            ("not contains errors", Some(false)),
            ("not contains fatal", Some(true)),
        ],
    );
    check(
        r#"{"a":["192.0.2.10","10 Mail.example.org"],"b":[{"n":"x"}]}"#,
        &[
            ("a contains 192.0.2.1", Some(false)),
            ("a contains 192.0.2.10", Some(true)),
            ("a not contains mail.example.org", Some(false)),
            ("a contains mail.example.org.", Some(true)),
            ("b not contains x", None),
        ],
    );

    let mut start = Reading::new("all is well");
    start.is_cut = true;
    assert!(parse("contains well").judge(&start, NOW).is_ok());
    assert!(parse("not contains error").judge(&start, NOW).is_err());
}

#[test]
fn sets_of_statuses() {
    check(
        r#"{"status":502,"word":"ok"}"#,
        &[
            ("status != 5xx", Some(false)),
            ("status != '5xx'", Some(false)),
            ("status != 500-599", Some(false)),
            ("status == 2XX, 502", Some(true)),
            ("status == 200,401", Some(false)),
            ("word != 5xx", None),
        ],
    );
}

#[test]
fn lengths() {
    check(
        r#"{"none":[],"two":[[1,2],{"a":","}],"my map":{"a":1},"text":"Büro","gone":null,"no":false}"#,
        &[
            ("length(none) == 0", Some(true)),
            ("length(two) == 2", Some(true)),
            ("length('my map') < 1", Some(false)),
            ("length(text) == 4", Some(true)),
            ("length() == 6", Some(true)),
            ("length(gone) == 0", None),
            ("length(no) > 0", None),
        ],
    );
}

#[test]
fn ages() {
    for (time, verdict) in [
        (r#""2027-01-15T08:30:00+01:00""#, Some(true)),
        (r#""2027-01-15T06:59:59Z""#, Some(false)),
        ("1799999940", Some(true)),
        ("1799990000.5", Some(false)),
        ("1799999940000", Some(true)),
        (r#""2027-01-15T08:00:00""#, None),
        ("1799999940000000", None),
    ] {
        let opposite = verdict.map(|holds| !holds);
        check(
            &format!(r#"{{"seen":{time}}}"#),
            &[("age(seen) < 1h", verdict), ("age(seen) >= 1h", opposite)],
        );
    }
}

#[test]
fn misunderstandings_are_refused_with_advice_but_still_load() {
    for (text, advice) in [
        ("incidents == []", "length(errors) == 0"),
        ("len(incidents) == 0", "length(errors) == 0"),
        ("length(incidents) == none", "length(errors) == 0"),
        ("age(seen) < 3600", "age(last_seen) < 1h"),
        ("age(seen) == 1h", "age(last_seen) < 1h"),
        ("disks.*.ok == true", "sensors.0.temperature"),
        ("status == any(200, 401)", "200,401"),
        ("state != error,fault", "state != error and"),
        ("state != error AND fault", "state != error and"),
        ("code != 1-9", "code >= 1 and"),
        ("state != *error*", "contains"),
        ("name contains ''", "length(name) > 0"),
    ] {
        let error = Condition::parse_all(text).expect_err(text);
        assert!(error.message.contains(advice), "{error}");
        assert!(Condition::try_from(text.to_owned()).is_ok(), "{text}");
    }
    parse("'power(W)' == '[]'");
}
