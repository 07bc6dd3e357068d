//! `hubbub search`: finds stored messages by their words.

use crate::commands::conversations::history::print_message;
use crate::commands::lists::report_empty;
use crate::commands::target;
use crate::text_args::free_text;
use clap::Args;
use hubbub_client::Since;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::{Output, print_notice};
use hubbub_console::render::update_alerts;
use hubbub_console::units::parse_positive;
use std::num::NonZeroUsize;

/// Find the messages that contain all of some words
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub search 'cert expired'
  hubbub search '\"connection refused\" 10.0.0.1 postgr*'
  hubbub search timeout --channel 'builds.>' --since 7d
  hubbub search lunch --channel @bob --from bob
  hubbub search --json --limit 1000 panic | jq -r .channel

Searches the text, title, tags and file name of the messages that you may read, ignoring case. Prints the \
newest match first, with its ID. With --json, prints one message per line. Like grep, exits with 1 \
if nothing matches.")]
pub(crate) struct SearchArgs {
    /// Words, "quoted phrases" and prefixes* to find
    #[arg(required = true, allow_hyphen_values = true, value_parser = free_text())]
    words: Vec<String>,
    /// Search only a channel, a pattern, or your direct messages with a person
    #[arg(long, value_name = "PATTERN|@NAME")]
    channel: Option<String>,
    /// Find only the messages of this sender, by account name rather than display name
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Find only messages after a time such as 'yesterday 9:30', or an age such as 7d
    #[arg(long, value_name = "WHEN")]
    since: Option<Since>,
    /// Find only messages before a time, an age or a message ID
    #[arg(long, value_name = "WHEN")]
    before: Option<Since>,
    /// Maximum number of messages to print
    #[arg(long, value_name = "N", default_value = "50")]
    #[arg(value_parser = parse_positive::<NonZeroUsize>)]
    limit: NonZeroUsize,
}

/// Runs `hubbub search`.
pub(crate) async fn run(globals: &Globals, args: SearchArgs) -> Result<(), Failure> {
    let client = globals.connect(OnDisconnect::Exit).await?;
    let mut search = client.search(&args.words.join(" "));
    if let Some(channel) = &args.channel {
        search = search.channel(&target::resolve(&client, channel).await?);
    }
    if let Some(name) = &args.from {
        search = search.from(target::person(name));
    }
    if let Some(since) = args.since {
        search = search.since(since);
    }
    if let Some(before) = args.before {
        search = search.before(before);
    }

    let format = globals.output_format(/* raw */ false);
    let mut out = Output::lock();
    let limit = args.limit.get();
    let mut count = 0;
    let mut is_incomplete = false;
    loop {
        search = search.limit(limit - count);
        let mut page = search.fetch().await?;
        if !globals.json {
            update_alerts(&client, &mut page.messages).await;
        }
        for message in &page.messages {
            print_message(&mut out, message, format, /* show_id */ true)?;
        }
        out.flush()?;

        count += page.messages.len();
        is_incomplete |= page.incomplete;
        let Some(next) = page.next else { break };
        if count >= limit {
            print_notice(&format!(
                "older messages may match too; raise --limit or use --before {next}"
            ));
            break;
        }
        search = search.before(next);
    }

    let _ = client.close().await;
    if is_incomplete {
        print_notice("the newest messages may be missing, because the hub has not saved them yet");
    }
    report_empty(count == 0, "no matches")?;
    if count == 0 {
        return Err(Failure::silent(Exit::Rejected));
    }
    Ok(())
}
