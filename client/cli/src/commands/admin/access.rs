//! `hubbub access`, `account list` and `token list`, which display accounts and permissions.

use crate::commands::messaging::schedules::format_timestamp;
use clap::Args;
use hubbub_client::reply::{AccessReply, DecisionReply, RuleInfo, TokenInfo};
use hubbub_console::connect::{Globals, parse_reply};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::Output;
use hubbub_console::style::Style;
use hubbub_console::table::{Align, Table};
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::quoted_list;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// Show or check permissions
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub access
  hubbub access --as bob
  hubbub access --check bob write ops
  hubbub access --check everyone subscribe 'team.>' && echo open

An account's own rules take precedence over rules for everyone; within each set, the most specific rule wins. \
Non-admins see only their own permissions. --check exits with 1 if access is denied.")]
pub(crate) struct AccessArgs {
    /// Show only the rules that apply to this account, in order of precedence
    #[arg(long = "as", value_name = "NAME")]
    account: Option<String>,
    /// Check whether an account can read or write a subject, and show the deciding rule
    #[arg(long, num_args = 3, value_names = ["NAME", "read|write", "SUBJECT"])]
    #[arg(conflicts_with = "account")]
    check: Vec<String>,
}

/// Runs `hubbub access`.
pub(crate) async fn access(globals: &Globals, args: AccessArgs) -> Result<(), Failure> {
    let client = globals.connect_as_admin().await?;
    if let [who, permission, subject] = args.check.as_slice() {
        // On the wire, `who` is the account name and `right` is the permission to check.
        let params = json!({ "who": who, "right": permission, "subject": subject });
        let reply: Box<RawValue> = client.command("access", params).await?;
        let decision: DecisionReply = parse_reply(&reply)?;
        let mut out = Output::lock();
        match (globals.json, decision.allowed) {
            (true, _) => out.json(&reply)?,
            (false, true) => out.text(&format!("yes: {}\n", escape_text(&decision.reason)))?,
            (false, false) => out.text(&format!("no: {}\n", escape_text(&decision.reason)))?,
        }
        out.flush()?;
        return if decision.allowed {
            Ok(())
        } else {
            Err(Failure::silent(Exit::Rejected))
        };
    }

    let params = args.account.map_or(json!({}), |who| json!({ "who": who }));
    globals
        .run_command_on(client, "access", params, |reply: &AccessReply, out| {
            out.text(&render_access(reply, out.style))
        })
        .await
}

/// Renders the permissions, followed by the tokens and bans, if any.
fn render_access(reply: &AccessReply, style: Style) -> String {
    let mut permissions = Table::new(&[
        ("ACCOUNT", Align::Left),
        ("ACCESS", Align::Left),
        ("SUBJECT", Align::Left),
        ("BY", Align::Left),
        ("", Align::Left),
    ]);
    for account in &reply.accounts {
        let rules: Vec<_> = reply
            .rules
            .iter()
            .filter(|r| r.who.eq_ignore_ascii_case(&account.name))
            .collect();
        let note = if account.password { "" } else { "tokens only" };
        let row = |access: &str, subject: &str, note: &str| {
            [&account.name, access, subject, "", note].map(str::to_owned)
        };
        if account.role == "admin" {
            permissions.add_row(row("all", "", "admin"));
            continue;
        }

        for rule in &rules {
            permissions.add_row(rule_row(&account.name, rule, note));
        }
        if account.role == "member" && rules.iter().all(|rule| rule.subject != ">") {
            permissions.add_row(row("read-write", ">", "member, unless a rule denies it"));
        } else if rules.is_empty() {
            permissions.add_row(row("same as everyone", "", note));
        }
    }

    let everyone_rules: Vec<_> = reply
        .rules
        .iter()
        .filter(|rule| rule.who == "everyone")
        .collect();
    for rule in &everyone_rules {
        permissions.add_row(rule_row(&rule.who, rule, ""));
    }
    // The list for a member omits the rules for everyone that its role supersedes.
    let is_partial = matches!(&reply.accounts[..], [account] if account.role == "member");
    if everyone_rules.is_empty() && !is_partial {
        permissions.add_row(["everyone", "none", ">", "", "login required"].map(str::to_owned));
    }

    let mut bans = Table::new(&[
        ("BANNED", Align::Left),
        ("UNTIL", Align::Left),
        ("BY", Align::Left),
        ("REASON", Align::Left),
    ]);
    for ban in &reply.bans {
        let until = ban
            .until
            .as_deref()
            .map_or_else(|| "permanent".to_owned(), format_timestamp);
        bans.add_row([
            ban.target.clone(),
            until,
            ban.by.clone().unwrap_or_default(),
            ban.reason.clone(),
        ]);
    }

    let tables = [permissions, token_table(&reply.tokens), bans].map(|table| table.render(style));
    let tables: Vec<String> = tables
        .into_iter()
        .filter(|table| !table.is_empty())
        .collect();
    tables.join("\n")
}

fn rule_row(grantee: &str, rule: &RuleInfo, note: &str) -> [String; 5] {
    let by = rule.by.as_deref().unwrap_or_default();
    [grantee, &rule.access.to_string(), &rule.subject, by, note].map(str::to_owned)
}

fn token_table(list: &[TokenInfo]) -> Table {
    let mut tokens = Table::new(&[
        ("TOKEN", Align::Left),
        ("ACCOUNT", Align::Left),
        ("LABEL", Align::Left),
        ("SCOPE", Align::Left),
        ("BY", Align::Left),
        ("LAST USED", Align::Left),
        ("EXPIRES", Align::Left),
    ]);
    for token in list {
        let scope: Vec<String> = token
            .restrictions
            .iter()
            .flatten()
            .map(ToString::to_string)
            .collect();
        let time_or_never = |at: &Option<String>| {
            at.as_deref()
                .map_or_else(|| "never".to_owned(), format_timestamp)
        };
        let last_used = time_or_never(&token.used_at);
        let expires = time_or_never(&token.expires_at);
        tokens.add_row([
            token.id.clone(),
            token.account.clone(),
            token.label.clone(),
            quoted_list(&scope),
            token.by.clone().unwrap_or_default(),
            last_used,
            expires,
        ]);
    }
    tokens
}

/// Runs `hubbub account list`.
pub(crate) async fn list_accounts(globals: &Globals) -> Result<(), Failure> {
    let accounts = fetch_access(globals).await?.accounts;
    let mut table = Table::new(&[
        ("ACCOUNT", Align::Left),
        ("ROLE", Align::Left),
        ("PASSWORD", Align::Left),
    ]);
    for account in &accounts {
        let password = if account.password { "yes" } else { "no" };
        table.add_row([
            account.name.clone(),
            account.role.clone(),
            password.to_owned(),
        ]);
    }
    print_json_or_table(globals, &json!({ "accounts": accounts }), &table)
}

/// Runs `hubbub token list`.
pub(crate) async fn list_tokens(globals: &Globals, account: Option<&str>) -> Result<(), Failure> {
    let AccessReply {
        accounts,
        mut tokens,
        ..
    } = fetch_access(globals).await?;
    if let Some(name) = account {
        if !accounts
            .iter()
            .any(|account| account.name.eq_ignore_ascii_case(name))
        {
            let message = format!(
                "account {} not found; see hubbub account list",
                escape_text(name)
            );
            return Err(Failure::new(Exit::Rejected, message));
        }
        tokens.retain(|token| token.account.eq_ignore_ascii_case(name));
    }
    print_json_or_table(globals, &json!({ "tokens": tokens }), &token_table(&tokens))
}

async fn fetch_access(globals: &Globals) -> Result<AccessReply, Failure> {
    let client = globals.connect_as_admin().await?;
    let reply = client.command("access", ()).await?;
    let _ = client.close().await;
    Ok(reply)
}

fn print_json_or_table(globals: &Globals, json: &Value, table: &Table) -> Result<(), Failure> {
    let mut out = Output::lock();
    let text = if globals.json {
        format!("{json}\n")
    } else {
        table.render(out.style)
    };
    out.text(&text)?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_tables_list_permissions_tokens_and_bans() {
        let list = json!({
            "accounts": [
                {"name": "Ann", "role": "admin", "password": true},
                {"name": "bob", "role": "user", "password": true},
                {"name": "deploy", "role": "user", "password": false},
            ],
            "tokens": [
                {"id": "3f9c", "account": "deploy", "label": "ci",
                 "restrictions": ["write=builds.>"]},
            ],
            "rules": [
                {"who": "deploy", "access": "write", "subject": "builds.>"},
                {"who": "everyone", "access": "read", "subject": "status"},
            ],
            "bans": [{"target": "10.0.0.7", "reason": "too loud", "by": "Ann"}],
        });
        let list: AccessReply = serde_json::from_value(list).expect("a reply");
        assert_eq!(
            render_access(&list, Style::PLAIN),
            "\
ACCOUNT   ACCESS            SUBJECT   BY
Ann       all                             admin
bob       same as everyone
deploy    write             builds.>      tokens only
everyone  read              status

TOKEN  ACCOUNT  LABEL  SCOPE           BY  LAST USED  EXPIRES
3f9c   deploy   ci     write=builds.>      never      never

BANNED    UNTIL      BY   REASON
10.0.0.7  permanent  Ann  too loud
"
        );
    }
}
