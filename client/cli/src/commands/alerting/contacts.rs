//! `hubbub contact`: manages the contact methods by which people are paged.

use super::targets::{self, print_secret, read_target, status_columns};
use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse};
use crate::spec_args::SpecArgs;
use clap::{Args, Subcommand};
use hubbub_client::delivery::TargetState;
use hubbub_client::oncall::{ContactInfo, ContactReply, ContactsReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::link::loopback_warning;
use hubbub_console::output::{Output, print_feedback, print_notice, print_result};
use hubbub_console::prompt;
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use hubbub_shared::duration::format_seconds;
use hubbub_shared::encoding::text::delivery::format_conditions;
use hubbub_shared::protocol::spec::ContactSpec;
use serde::Serialize;
use serde_json::json;
use std::io::{IsTerminal, stdin, stdout};

/// Manage the contact methods by which you are paged
#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub contact add mailto:ann@example.org --after 5m
  hubbub contact test
  hubbub contact list")]
pub(crate) struct ContactArgs {
    /// Act for this account; only for admins and the operator
    #[arg(long, global = true, value_name = "NAME")]
    person: Option<String>,
    #[command(subcommand)]
    #[serde(flatten)]
    command: ContactCommand,
}

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum ContactCommand {
    /// Add a contact method, or change the given options of an existing one
    #[command(after_help = "\
Targets:
  ntfy               the ntfy app on Android; prints a link that adds it
  ntfy-ios           the same, and ntfy.sh wakes the app on an iPhone
  mailto:ADDRESS     e-mail
  telegram:CHAT_ID   a message from the hub's Telegram bot
  pushover:USER_KEY  a Pushover notification
  sms:+NUMBER        a text message
  call:+NUMBER       a phone call

Examples:
  hubbub contact add mailto:ann@example.org --after 5m
  hubbub contact add 3 --label Work --hours 'Mon-Fri 8-18'
  hubbub contact add - --person bob < webhook-url.txt

The hub sends a code to your new address, and nothing else until you have entered it. Admins can \
also add the targets of hubbub route add, and need no code for somebody else. To add a phone's or \
a browser's notifications, use the web client.")]
    Add {
        /// The target, `-` to read it from standard input, or the ID of a contact method
        target: String,
        #[command(flatten)]
        #[serde(flatten)]
        spec: SpecArgs<ContactSpec>,
    },
    /// Enter the code that was sent to a contact method
    #[command(after_help = "Example:\n  hubbub contact verify 3 492817")]
    Verify {
        /// ID or target
        target: String,
        /// The code [default: send a new one]
        code: Option<String>,
    },
    /// List your contact methods; admins see everybody's
    #[command(after_help = "Example:\n  hubbub contact list --person bob")]
    List,
    /// Delete a contact method
    #[command(after_help = "Example:\n  hubbub contact delete 3 --dry-run")]
    Delete {
        /// ID or target
        target: String,
        /// Only show which escalation policies would be affected
        #[arg(long)]
        dry_run: bool,
    },
    /// Send a test notification; exit with 1 unless every target accepts it
    #[command(after_help = "Example:\n  hubbub contact test")]
    Test {
        /// ID or target [default: all verified contact methods]
        target: Option<String>,
    },
    /// Send the waiting notifications now, instead of at their next retry
    #[command(after_help = "Example:\n  hubbub contact retry 3")]
    Retry {
        /// ID or target
        target: String,
    },
}

/// Runs `hubbub contact`.
pub(crate) async fn run(globals: &Globals, mut args: ContactArgs) -> Result<(), Failure> {
    let mut needs_person = match &mut args.command {
        ContactCommand::List => return list(globals, args.person).await,
        ContactCommand::Test { target: None } => true,
        ContactCommand::Test {
            target: Some(target),
        }
        | ContactCommand::Add { target, .. }
        | ContactCommand::Verify { target, .. }
        | ContactCommand::Delete { target, .. }
        | ContactCommand::Retry { target } => {
            *target = read_target(target)?;
            target.parse::<u64>().is_err()
        }
    };
    let hub = connect(globals, &args.person).await?;
    needs_person &= args.person.is_none() && hub.client.account().is_none();
    if needs_person {
        return Err(Failure::usage(
            "a contact method belongs to an account; run hubbub login, or pass --person NAME",
        ));
    }

    match args.command {
        ContactCommand::Test { .. } => targets::test(hub, Op::Contact, &args).await,
        ContactCommand::Retry { .. } | ContactCommand::Delete { .. } => {
            hub.confirm(Op::Contact, &args).await
        }
        _ => add_or_verify(hub, &args).await,
    }
}

/// Runs `hubbub contact list`.
pub(crate) async fn list(globals: &Globals, person: Option<String>) -> Result<(), Failure> {
    let hub = connect(globals, &person).await?;
    let print = |list: &ContactsReply, out: &mut Output| {
        let table = Table::new(&list.contacts)
            .right("ID", |contact| contact.id)
            .left("PERSON", |contact| &contact.person)
            .left("TARGET", |contact| &contact.target)
            .left("LABEL", |contact| or_dash(contact.label.as_ref()))
            .left("OPTIONS", |contact| or_dash(options(contact)))
            .left("ADDED BY", |contact| or_dash(contact.added_by.as_ref()));
        let table = status_columns(table, |contact| &contact.status);
        print_list(out, &table, "no contact methods", list.truncated, &[])
    };
    hub.print(Op::Contacts, json!({ "person": person }), print)
        .await
}

/// Connects as the user's account, unless the command is about another `person`.
async fn connect<'a>(globals: &'a Globals, person: &Option<String>) -> Result<Runner<'a>, Failure> {
    let token_use = match person {
        Some(_) => TokenUse::PreferOperator,
        None => TokenUse::PreferAccount,
    };
    Runner::connect(globals, token_use).await
}

/// Runs `add` or `verify`. If that sends a code, a user at a terminal can enter it at once.
async fn add_or_verify(hub: Runner<'_>, args: &ContactArgs) -> Result<(), Failure> {
    let globals = hub.globals;
    let reply: ContactReply = hub.call(Op::Contact, args).await?;
    let qr_code = match &reply.topic_url {
        Some(url) if stdout().is_terminal() => hub.qr_code(url).await,
        _ => None,
    };
    let _ = hub.client.close().await;
    print_result(globals.json, &reply, |out| {
        if let Some(code) = &qr_code {
            out.text(code)?;
        }
        print_feedback(out, &reply.feedback, |out| print_contact(&reply, out))
    })?;
    if !reply.code_sent || globals.json || !stdin().is_terminal() {
        return Ok(());
    }

    let code = prompt::read_text("Code (or press Enter to do that later)")?;
    if code.trim().is_empty() {
        return Ok(());
    }
    let target = reply.contact.id.to_string();
    let params = json!({ "action": "verify", "target": target, "code": code });
    let hub = connect(globals, &args.person).await?;
    hub.print(Op::Contact, params, print_contact).await
}

fn print_contact(reply: &ContactReply, out: &mut Output) -> Result<(), Failure> {
    let contact = &reply.contact;
    let id = contact.id;
    if let Some(url) = &reply.topic_url {
        out.line(url)?;
        out.flush()?;
        print_notice("open that link on each phone, and keep it secret; it is shown only once");
        if loopback_warning(url).is_some() {
            print_notice("a phone cannot reach that address; set --base-url to one that it can");
        }
    } else if contact.kind == "ntfy" {
        out.flush()?;
        print_notice(&format!(
            "for a new link, delete it with hubbub contact delete {id}, and add it again"
        ));
    }
    print_secret(out, reply.secret.as_deref())?;
    out.flush()?;

    if reply.code_sent {
        print_notice(&format!(
            "a code was sent to it; enter it with: hubbub contact verify {id} CODE"
        ));
    } else if contact.status.state == TargetState::Unverified {
        print_notice(&format!(
            "it receives nothing yet; to get a code, run: hubbub contact verify {id}"
        ));
    }
    Ok(())
}

/// Formats the delay and the conditions of a contact method, if it has any.
fn options(contact: &ContactInfo) -> Option<String> {
    let mut text = format_conditions(&contact.conditions);
    if contact.after_s > 0 {
        text = format!("after={} {text}", format_seconds(contact.after_s));
    }
    (!text.is_empty()).then(|| text.trim_end().to_owned())
}
