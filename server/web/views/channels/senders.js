// What to paste into each program so that it publishes to a channel. Performs no I/O.
//
// docs/guides/integrations.md describes the same programs.

import { HINTS } from "../hints.js";

/**
 * @typedef {object} Endpoint
 * @property {string} origin The hub's address, such as `https://hub.example.org`.
 * @property {string} channel
 * @property {string} name The script's name.
 * @property {string} [token] Absent on a hub without accounts.
 */
/**
 * @typedef {object} Instructions
 * @property {string} text Where the values go.
 * @property {[label: string, value: string][]} values A label is empty if the text is enough.
 * @property {string} [note]
 */

/**
 * The start of every curl command for a script. It tries for about two minutes, to outlast a
 * restart of the hub. `--retry` alone gives up on a connection that is refused or reset.
 */
export const CURL = "curl -fsS -m 30 --retry 7 --retry-all-errors";

/**
 * Returns a line for a crontab, in which an unescaped percent sign would end the command.
 * @param {string} schedule
 * @param {string} command
 */
export const crontabLine = (schedule, command) => `${schedule} ${command.replaceAll("%", "\\%")}`;

/** Stands in for the token where a program insists on one. A hub without accounts ignores it. */
const NO_TOKEN = "none";

/**
 * Encodes a channel for a URL, so that shells and YAML need no quotes around it either.
 * @param {string} channel
 */
const encodeChannel = (channel) =>
  encodeURIComponent(channel).replace(/[!'()]/g, (it) => `%${it.charCodeAt(0).toString(16)}`);

/**
 * Returns the instructions for each program, by its name. The generic formats come last.
 * @param {Endpoint} endpoint
 * @returns {Map<string, Instructions>}
 */
export function describeSenders({ origin, channel, name, token }) {
  const { host, hostname, port, protocol } = new URL(origin);
  const isSecure = protocol === "https:";
  const s = isSecure ? "s" : "";
  const path = encodeChannel(channel);
  const key = token ?? NO_TOKEN;

  const url = `${origin}/${path}`;
  const curl = token ? `${CURL} -H "Authorization: Bearer ${token}"` : `${CURL} -u ${name}:`;
  /** @param {string} title */
  const reportFailure = (title) =>
    `${curl} -o /dev/null -H "Title: ${title}" -H "Priority: high" --data-binary @-`;
  // Every user of a machine can read a process's arguments, so the token is not one of them.
  const run = token ? `HUBBUB_TOKEN=${token} hubbub run -s ${origin} ${url}` : `hubbub run ${url}`;
  const gotifyUrl = `${origin}/v1/gotify/${path}`;
  const slackUrl = `${origin}/v1/slack/${path}${token ? `/${token}` : ""}`;
  const pagerDutyUrl = `${origin}/v1/pagerduty/${path}`;
  const webSocketUrl = `ws${s}://${host}/mqtt`;
  const topic = channel.replaceAll(".", "/").replaceAll("%2E", ".");

  /**
   * @param {string} label
   * @returns {Instructions["values"]}
   */
  const tokenAs = (label) => (token ? [[label, token]] : []);
  /** @type {Instructions["values"]} */
  const mqttLogin = token ? [["User name", name], ...tokenAs("Password")] : [];
  /**
   * @param {...(string | undefined)} lines
   * @returns {Instructions["values"]}
   */
  const snippet = (...lines) => [["", lines.filter((line) => line !== undefined).join("\n")]];

  /** @type {Record<string, Instructions>} */
  const senders = {
    curl: {
      text: HINTS.sender.curl,
      values: snippet(`${curl} -d "Hello" ${url}`),
      note: HINTS.sender.curlNote,
    },
    cron: {
      text: HINTS.sender.cron,
      values: [
        ["With hubbub", crontabLine("0 3 * * *", `${run} -- YOUR_COMMAND`)],
        [
          "Or with curl",
          crontabLine(
            "0 3 * * *",
            // The echo of some shells interprets the backslashes in the output.
            `out=$(YOUR_COMMAND 2>&1) || printf '%s (exit code %s)' "$out" $? | tail -n 20 | ` +
              `${reportFailure("A cron job failed")} ${url}`,
          ),
        ],
      ],
      note: HINTS.sender.cronNote,
    },
    systemd: {
      text: HINTS.sender.systemd,
      values: [
        [
          "/etc/systemd/system/hubbub-failed@.service",
          "[Service]\nType=oneshot\nExecStart=sh -c 'journalctl --unit=%i --lines=15 --output=cat" +
            ` | ${reportFailure("%i failed on %H")} ${url.replaceAll("%", "%%")}'`,
        ],
        ["In each service to watch", "[Unit]\nOnFailure=hubbub-failed@%n.service"],
      ],
    },
    Alertmanager: {
      text: HINTS.sender.alertmanager,
      values: snippet(
        "receivers:",
        "  - name: hubbub",
        "    webhook_configs:",
        `      - url: ${origin}/v1/alertmanager/${path}`,
        token && `        http_config:\n          authorization: {credentials: ${token}}`,
      ),
      note: HINTS.sender.alertmanagerNote,
    },
    Apprise: {
      text: HINTS.sender.apprise,
      values: snippet(`apprise -b "Hello" gotify${s}://${host}/v1/gotify/${path}/${key}`),
    },
    Gitea: {
      text: HINTS.sender.gitea,
      values: [["Target URL", slackUrl]],
      note: HINTS.sender.giteaNote,
    },
    Grafana: {
      text: HINTS.sender.grafana,
      values: [
        ["URL", `${origin}/v1/grafana/${path}`],
        ...tokenAs("Credentials of the authorization header"),
      ],
      note: HINTS.sender.grafanaNote,
    },
    "Home Assistant": {
      text: HINTS.sender.homeAssistant,
      values: snippet(
        "notify:",
        "  - name: hubbub",
        "    platform: rest",
        "    method: POST_JSON",
        `    resource: ${gotifyUrl}/message`,
        "    title_param_name: title",
        token && `    headers: {X-Gotify-Key: ${token}}`,
      ),
    },
    Netdata: {
      text: HINTS.sender.netdata,
      values: snippet(`SLACK_WEBHOOK_URL="${slackUrl}"`, 'DEFAULT_RECIPIENT_SLACK="#"'),
    },
    "Node-RED": {
      text: HINTS.sender.nodeRed,
      values: [["Server", webSocketUrl], ["Topic", topic], ...mqttLogin],
    },
    shoutrrr: {
      text: HINTS.sender.shoutrrr,
      values: snippet(
        // shoutrrr insists on a token of Gotify's shape, so a dummy follows the real one.
        `gotify://${host}/v1/gotify/${path}/${key}/A00000000000000` +
          (isSecure ? "" : "?disabletls=yes"),
      ),
    },
    "Uptime Kuma": {
      text: HINTS.sender.uptimeKuma,
      values: [
        ["Integration Key", key],
        ["Integration URL", pagerDutyUrl],
      ],
      note: HINTS.sender.uptimeKumaNote,
    },
    ntfy: {
      text: HINTS.sender.ntfy,
      values: [["Server", origin], ["Topic", channel], ...tokenAs("Access token")],
    },
    Gotify: {
      text: HINTS.sender.gotify,
      values: [
        ["Server", gotifyUrl],
        ["Application token", key],
      ],
    },
    Slack: {
      text: HINTS.sender.slack,
      values: [["Webhook URL", slackUrl]],
    },
    Discord: {
      text: HINTS.sender.discord,
      values: [["Webhook URL", `${origin}/v1/discord/${path}/${key}`]],
    },
    PagerDuty: {
      text: HINTS.sender.pagerDuty,
      values: [
        ["URL", pagerDutyUrl],
        ["Routing key", key],
      ],
      note: HINTS.sender.pagerDutyNote,
    },
    MQTT: {
      text: HINTS.sender.mqtt,
      values: [
        ["Broker", `mqtt${s}://${hostname}:${port || (isSecure ? 443 : 80)}`],
        ["Topic", topic],
        ...mqttLogin,
      ],
      note: HINTS.sender.mqttNote(webSocketUrl),
    },
    Mail: {
      text: HINTS.sender.mail,
      values: [
        ["SMTP server", hostname],
        ["Recipient", `${channel}${token ? `+${token}` : ""}@${token ? hostname : "localhost"}`],
      ],
      note: HINTS.sender.mailNote,
    },
  };
  return new Map(Object.entries(senders));
}
