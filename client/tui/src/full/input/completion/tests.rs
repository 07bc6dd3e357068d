//! Tests for tab completion.

use super::*;
use proptest::prelude::*;

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| word.to_string()).collect()
}

/// Completes `line` at the cursor marker `|`, using a fixed set of names.
fn complete_at_marker(line: &str) -> Option<Completions> {
    let cursor = line
        .find('|')
        .expect("the line must contain a cursor marker");
    let line = line.replacen('|', "", 1);
    let commands = CommandInfo::all();
    let sources = CompletionSources {
        commands: &commands,
        channels: &strings(&["ops.db", "ops", "dbs", "lobby", "adb.x"]),
        users: &strings(&["steve", "eve", "Evan", "bob", "bob.eve"]),
        services: &strings(&["resize", "reverse.text"]),
    };
    complete(&line, cursor, &sources)
}

/// Returns the candidates for `line`.
fn candidates(line: &str) -> Vec<String> {
    complete_at_marker(line).map_or(Vec::new(), |completion| {
        completion.candidates.into_iter().map(|c| c.text).collect()
    })
}

/// Returns `line` after one press of Tab.
fn after_tab(line: &str) -> String {
    let completion = complete_at_marker(line).expect("expected a candidate");
    let mut menu = CompletionMenu::new(
        &line.replacen('|', "", 1),
        line.find('|').unwrap_or(0),
        completion,
    );
    menu.next();
    let (mut line, cursor) = menu.apply();
    line.insert(cursor, '|');
    line
}

#[test]
fn only_chat_commands_are_offered_after_slash() {
    assert_eq!(candidates("/|").len(), 12);
    assert_eq!(candidates("/a|"), ["/ack ", "/alerts "]);
    assert_eq!(after_tab("/JO|"), "/join |");
    assert_eq!(candidates("/subs|"), [] as [&str; 0]);
    assert_eq!(candidates("//wh|"), [] as [&str; 0]);
}

#[test]
fn chat_commands_exist() {
    let commands = CommandInfo::all();
    for (name, _) in CHAT_COMMANDS {
        assert!(commands.iter().any(|it| it.has_name(name)), "{name}");
    }
}

#[test]
fn arguments_are_completed_by_type() {
    assert_eq!(candidates("/join op|"), ["ops.db ", "ops "]);
    assert_eq!(candidates("/join lobby group=x op|"), ["ops.db ", "ops "]);
    assert_eq!(candidates("/join #lo|"), ["lobby "]);
    assert_eq!(
        candidates("/whois |"),
        ["steve ", "eve ", "Evan ", "bob ", "bob.eve "]
    );
    assert_eq!(candidates("/msg @bo|"), ["bob ", "bob.eve "]);
    assert_eq!(candidates("/call re|"), ["resize ", "reverse.text "]);
    assert_eq!(candidates("/help whoa|"), ["whoami"]);
    assert_eq!(candidates("/quiet |"), ["on ", "off "]);
    assert_eq!(candidates("/clients op|"), ["open "]);
    assert_eq!(candidates("/history since=1h lo|"), ["lobby "]);
    assert_eq!(candidates("/name e|"), [] as [&str; 0]);
    assert_eq!(candidates("/nonsense e|"), [] as [&str; 0]);
    assert_eq!(candidates("/ e|"), [] as [&str; 0]);
}

#[test]
fn names_are_completed_in_message_text() {
    assert_eq!(after_tab("ev|"), "eve: |");
    assert_eq!(after_tab("hello ev|"), "hello eve |");
    assert_eq!(after_tab("hello @ev|"), "hello @eve|");
    assert_eq!(after_tab("@eva|"), "@Evan|");
    assert_eq!(after_tab("see #lo|"), "see #lobby|");
    assert_eq!(after_tab("/msg bob tell ev|"), "/msg bob tell eve |");
    assert_eq!(after_tab("/me greets ev|"), "/me greets eve |");
    assert_eq!(
        after_tab("/publish ops hello #lob|"),
        "/publish ops hello #lobby|"
    );
    assert_eq!(after_tab("//tell ev|"), "//tell eve |");
    assert_eq!(candidates("|"), [] as [&str; 0]);
    assert_eq!(candidates("hello |"), [] as [&str; 0]);
    assert_eq!(candidates("hello @|").len(), 5);
}

#[test]
fn candidates_are_ranked_and_limited() {
    assert_eq!(candidates("/who db|"), ["dbs ", "ops.db ", "adb.x "]);
    // A single letter does not match inside words.
    assert_eq!(candidates("/who b|"), [] as [&str; 0]);
    assert_eq!(candidates("/whois eve|"), ["eve ", "bob.eve ", "steve "]);
    let many: Vec<String> = (0..1000).map(|n| format!("room{n}")).collect();
    let commands = CommandInfo::all();
    let sources = CompletionSources {
        commands: &commands,
        channels: &many,
        users: &[],
        services: &[],
    };
    let completion = complete("/who room", 9, &sources).expect("expected candidates");
    assert_eq!(completion.candidates.len(), MAX_CANDIDATES);
    assert_eq!(completion.candidates[49].text, "room49 ");
}

#[test]
fn completed_word_gets_exactly_one_space() {
    assert_eq!(after_tab("@Evan|"), "@Evan |");
    assert_eq!(after_tab("see #lobby|"), "see #lobby |");
    assert_eq!(after_tab("/whois Evan| x"), "/whois Evan |x");
    assert_eq!(after_tab("ev| hello"), "eve: |hello");
    assert_eq!(after_tab("Evan:|"), "Evan: |");
}

#[test]
fn cursor_inside_word_replaces_whole_word() {
    assert_eq!(after_tab("/whois ev|ery"), "/whois eve |");
    assert_eq!(after_tab("/jo|xx ops"), "/join |ops");
    let completion = complete_at_marker("/who db|").expect("expected a candidate");
    assert_eq!((completion.start, completion.end), (5, 7));
}

#[test]
fn reports_argument_type_at_cursor() {
    let commands = CommandInfo::all();
    let type_at_end = |line: &str| arg_type_at_cursor(line, line.len(), &commands);
    assert_eq!(type_at_end("/jo"), ArgType::Command);
    assert_eq!(type_at_end("/join "), ArgType::Channel);
    assert_eq!(type_at_end("/join a b c"), ArgType::Channel);
    assert_eq!(type_at_end("/msg "), ArgType::User);
    assert_eq!(type_at_end("/msg bob hi"), ArgType::User);
    assert_eq!(type_at_end("/msg bob #x"), ArgType::Channel);
    assert_eq!(type_at_end("/call "), ArgType::Service);
    assert_eq!(type_at_end("/help "), ArgType::Command);
    assert_eq!(type_at_end("/quiet "), ArgType::Choice(&["on", "off"]));
    assert_eq!(type_at_end("/stats x"), ArgType::Other);
    assert_eq!(type_at_end("ev"), ArgType::User);
    assert_eq!(type_at_end(""), ArgType::Other);
}

#[test]
fn argument_types_match_command_table() {
    for spec in COMMANDS {
        let command = CommandInfo::from_spec(spec);
        for (index, arg) in positional_args(spec).enumerate() {
            assert_eq!(
                command.arg_type(index),
                spec_arg_type(spec, index),
                "{} {}",
                spec.name,
                arg.name
            );
            if matches!(arg.name, "channel" | "channels") {
                assert_eq!(spec_arg_type(spec, index), ArgType::Channel);
            }
        }
        assert_eq!(
            command.arg_type(99),
            spec_arg_type(spec, 99),
            "{}",
            spec.name
        );
    }
}

#[test]
fn menu_cycles_and_reverts() {
    let completion = complete_at_marker("say @ev| now").expect("expected candidates");
    let mut menu = CompletionMenu::new("say @ev now", 7, completion);
    assert_eq!(
        (menu.selected_index(), menu.apply()),
        (None, ("say @ev now".into(), 7))
    );
    let mut seen = Vec::new();
    for _ in 0..5 {
        seen.extend(menu.next().map(|candidate| candidate.text.clone()));
    }
    assert_eq!(seen, ["@eve", "@Evan", "@bob.eve", "@steve", "@eve"]);
    assert_eq!(menu.previous().map(|c| c.text.as_str()), Some("@steve"));
    assert_eq!(menu.apply(), ("say @steve now".into(), 10));
    assert_eq!(menu.revert(), ("say @ev now".into(), 7));
    assert_eq!(menu.previous().map(|c| c.text.as_str()), Some("@steve"));
    let mut empty_menu = CompletionMenu::new(
        "é",
        1,
        Completions {
            start: 0,
            end: 99,
            candidates: Vec::new(),
        },
    );
    assert_eq!(
        (
            empty_menu.next().cloned(),
            empty_menu.previous().cloned(),
            empty_menu.apply()
        ),
        (None, None, ("é".into(), 0))
    );
}

proptest! {
    #[test]
    fn arbitrary_line_and_cursor_do_not_panic(
        line in prop_oneof![
            any::<String>(),
            "(/|//)?(join|msg|[a-z]{0,3}|日)( [@#]?(e|ev|o|日|é|group=x)?){0,4}[ \u{3000}]?",
        ],
        cursor in prop_oneof![any::<usize>(), 0..20usize],
        names in proptest::collection::vec(any::<String>(), 0..4),
    ) {
        let commands = CommandInfo::all();
        let users: Vec<String> =
            names.iter().cloned().chain(strings(&["eve", "日本", "éva"])).collect();
        let sources = CompletionSources {
            commands: &commands,
            channels: &users,
            users: &users,
            services: &names,
        };
        arg_type_at_cursor(&line, cursor, &commands);
        if let Some(completion) = complete(&line, cursor, &sources) {
            let Completions { start, end, .. } = completion;
            prop_assert!(start <= end && line.get(start..end).is_some());
            prop_assert!((1..=MAX_CANDIDATES).contains(&completion.candidates.len()));
            prop_assert!(!line[start..end].trim_end().contains(char::is_whitespace));
            let mut menu = CompletionMenu::new(&line, cursor, completion);
            let last_index = menu.candidates().len() - 1;
            while menu.next().is_some() && menu.selected_index() != Some(last_index) {
                let (line, cursor) = menu.apply();
                prop_assert!(line.is_char_boundary(cursor));
            }
            prop_assert_eq!(menu.revert().0, line);
        }
    }
}
