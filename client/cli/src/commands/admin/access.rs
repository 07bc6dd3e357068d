//! `hubbub access`, `account list` and `token list`, which display accounts and permissions.

use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse};
use clap::Args;
use hubbub_client::reply::{AccessReply, DecisionReply, RuleInfo, TokenInfo};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::print_result;
use hubbub_console::style::Style;
use hubbub_console::table::Table;
use hubbub_shared::Op;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::quoted_list;
use serde_json::json;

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
    let hub = Runner::connect(globals, TokenUse::Admin).await?;

    if let [who, permission, subject] = args.check.as_slice() {
        // On the wire, `who` is the account name.
        let params = json!({ "who": who, "permission": permission, "subject": subject });
        let decision: DecisionReply = hub.client.command("access", params).await?;
        let answer = if decision.allowed { "yes" } else { "no" };
        print_result(globals.json, &decision, |out| {
            out.line(&format!("{answer}: {}", decision.reason))
        })?;
        return if decision.allowed {
            Ok(())
        } else {
            Err(Failure::silent(Exit::Rejected))
        };
    }

    let params = json!({ "who": args.account });
    hub.print(Op::Access, params, |reply: &AccessReply, out| {
        out.text(&render_access(reply, out.style))
    })
    .await
}

/// Renders the permissions, followed by the tokens and bans, if any.
fn render_access(reply: &AccessReply, style: Style) -> String {
    let mut permissions = Vec::new();
    for account in &reply.accounts {
        let rules: Vec<_> = reply
            .rules
            .iter()
            .filter(|r| r.who.eq_ignore_ascii_case(&account.name))
            .collect();
        let note = if account.sso {
            "single sign-on"
        } else if account.password {
            ""
        } else {
            "tokens only"
        };
        let row = |access: &str, subject: &str, note: &str| {
            [&account.name, access, subject, "", note].map(str::to_owned)
        };
        if account.role == "admin" {
            permissions.push(row("all", "", "admin"));
            continue;
        }

        for rule in &rules {
            permissions.push(rule_row(&account.name, rule, note));
        }
        if account.role == "member" && rules.iter().all(|rule| rule.subject != ">") {
            permissions.push(row("read-write", ">", "member, unless a rule denies it"));
        } else if rules.is_empty() {
            permissions.push(row("same as everyone", "", note));
        }
    }

    let everyone_rules: Vec<_> = reply
        .rules
        .iter()
        .filter(|rule| rule.who == "everyone")
        .collect();
    for rule in &everyone_rules {
        permissions.push(rule_row(&rule.who, rule, ""));
    }
    // The list for a member omits the rules for everyone that its role supersedes.
    let is_partial = matches!(&reply.accounts[..], [account] if account.role == "member");
    if everyone_rules.is_empty() && !is_partial {
        permissions.push(["everyone", "none", ">", "", "login required"].map(str::to_owned));
    }

    let permissions = Table::new(&permissions)
        .left("ACCOUNT", |row| &row[0])
        .left("ACCESS", |row| &row[1])
        .left("SUBJECT", |row| &row[2])
        .left("BY", |row| &row[3])
        .left("NOTE", |row| &row[4]);
    let bans = Table::new(&reply.bans)
        .left("BANNED", |ban| &ban.target)
        .left("UNTIL", |ban| time_or(ban.until, "permanent"))
        .left("BY", |ban| ban.by.as_deref().unwrap_or(""))
        .left("REASON", |ban| &ban.reason);

    let mut tables = vec![
        permissions.render(style),
        token_table(&reply.tokens).render(style),
        bans.render(style),
    ];
    tables.retain(|table| !table.is_empty());
    tables.join("\n")
}

fn rule_row(grantee: &str, rule: &RuleInfo, note: &str) -> [String; 5] {
    let by = rule.by.as_deref().unwrap_or_default();
    let note = rule.warning.as_deref().unwrap_or(note);
    [grantee, &rule.access.to_string(), &rule.subject, by, note].map(str::to_owned)
}

fn token_table(tokens: &[TokenInfo]) -> Table<'_, TokenInfo> {
    Table::new(tokens)
        .left("TOKEN", |token| &token.id)
        .left("ACCOUNT", |token| &token.account)
        .left("KIND", |token| {
            if token.current {
                format!("this {}", token.kind.as_str())
            } else {
                token.kind.as_str().to_owned()
            }
        })
        .left("LABEL", |token| &token.label)
        .left("SCOPE", |token| {
            let rules = token.restrictions.iter().flatten().map(ToString::to_string);
            quoted_list(&rules.collect::<Vec<_>>())
        })
        .left("BY", |token| token.by.as_deref().unwrap_or(""))
        .left("CREATED", |token| time_or(token.created_at, ""))
        .left("LAST USED", |token| time_or(token.used_at, "never"))
        .left("FROM", |token| token.used_from.as_deref().unwrap_or(""))
        .left("EXPIRES", |token| time_or(token.expires_at, "never"))
        .left("NOTE", |token| token.warning.as_deref().unwrap_or(""))
}

fn time_or(at: Option<Timestamp>, default: &str) -> String {
    at.map_or(default.to_owned(), format_timestamp)
}

/// Runs `hubbub account list`.
pub(crate) async fn list_accounts(globals: &Globals) -> Result<(), Failure> {
    let accounts = fetch_access(globals).await?.accounts;
    let yes_or_no = |value| if value { "yes" } else { "no" };
    let table = Table::new(&accounts)
        .left("ACCOUNT", |account| &account.name)
        .left("ROLE", |account| &account.role)
        .left("PASSWORD", |account| yes_or_no(account.password))
        .left(
            "2FA",
            |account| if account.second_factor { "yes" } else { "" },
        );
    print_result(globals.json, &json!({ "accounts": accounts }), |out| {
        out.text(&table.render(out.style))
    })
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
            return Err(Failure::rejected(message));
        }
        tokens.retain(|token| token.account.eq_ignore_ascii_case(name));
    }
    print_result(globals.json, &json!({ "tokens": tokens }), |out| {
        out.text(&token_table(&tokens).render(out.style))
    })
}

async fn fetch_access(globals: &Globals) -> Result<AccessReply, Failure> {
    let client = Runner::connect(globals, TokenUse::Admin).await?.client;
    let reply = client.command("access", ()).await?;
    let _ = client.close().await;
    Ok(reply)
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
ACCOUNT   ACCESS            SUBJECT   BY  NOTE
Ann       all                             admin
bob       same as everyone
deploy    write             builds.>      tokens only
everyone  read              status

TOKEN  ACCOUNT  KIND   LABEL  SCOPE           BY  CREATED  LAST USED  FROM  EXPIRES  NOTE
3f9c   deploy   token  ci     write=builds.>               never            never

BANNED    UNTIL      BY   REASON
10.0.0.7  permanent  Ann  too loud
"
        );
    }
}
