// What to paste into each program so that it publishes to a channel. Performs no I/O.
//
// docs/guides/integrations.md describes the same programs.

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
  const curl = token ? `curl -H "Authorization: Bearer ${token}"` : `curl -u ${name}:`;
  /** @param {string} title */
  const reportFailure = (title) =>
    `${curl} -fsS -o /dev/null -H "Title: ${title}" -H "Priority: high" --data-binary @-`;
  const gotifyUrl = `${origin}/v1/gotify/${path}`;
  const slackUrl = `${origin}/v1/slack/${path}${token ? `/${token}` : ""}`;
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
      text: "Run this in a terminal, or add it to your script.",
      values: snippet(`${curl} -d "Hello" ${url}`),
      note: 'Add -H "Title: Backup" for a title, or -H "Priority: high" if it is urgent.',
    },
    cron: {
      text: "Add this line with crontab -e, and replace YOUR_COMMAND with the job.",
      values: snippet(
        `0 3 * * * out=$(YOUR_COMMAND 2>&1) || echo "$out (exit code $?)" | tail -n 20 | ` +
          // In a crontab, a percent sign ends the command.
          `${reportFailure("A cron job failed")} ${url.replaceAll("%", "\\%")}`,
      ),
      note: "It reports when the job fails. To notice a job that does not run, add a monitor.",
    },
    systemd: {
      text: "Save the unit. Then add the two lines to a service, with systemctl edit NAME.",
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
      text: "Add this receiver to alertmanager.yml, and route alerts to it.",
      values: snippet(
        "receivers:",
        "  - name: hubbub",
        "    webhook_configs:",
        `      - url: ${origin}/v1/alertmanager/${path}`,
        token && `        http_config:\n          authorization: {credentials: ${token}}`,
      ),
      note: "Each group becomes an alert, which pages whoever is on call.",
    },
    Apprise: {
      text: "Run this, or enter its URL in a program that uses Apprise.",
      values: snippet(`apprise -b "Hello" gotify${s}://${host}/v1/gotify/${path}/${key}`),
    },
    Gitea: {
      text: "In the repository's settings, add a webhook of the type Slack.",
      values: [["Target URL", slackUrl]],
      note: "If the hub has a private address, add it to ALLOWED_HOST_LIST in app.ini.",
    },
    Grafana: {
      text: "Add a contact point of the type Webhook.",
      values: [
        ["URL", `${origin}/v1/grafana/${path}`],
        ...tokenAs("Credentials of the authorization header"),
      ],
      note: "Each group becomes an alert, which pages whoever is on call.",
    },
    "Home Assistant": {
      text: "Add this to configuration.yaml, and restart. Automations can then use notify.hubbub.",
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
      text: "Add this to health_alarm_notify.conf.",
      values: snippet(`SLACK_WEBHOOK_URL="${slackUrl}"`, 'DEFAULT_RECIPIENT_SLACK="#"'),
    },
    "Node-RED": {
      text: "Add an “mqtt out” node.",
      values: [["Server", webSocketUrl], ["Topic", topic], ...mqttLogin],
    },
    shoutrrr: {
      text: "Use this as the notification URL, for example in Watchtower.",
      values: snippet(
        // shoutrrr insists on a token of Gotify's shape, so a dummy follows the real one.
        `gotify://${host}/v1/gotify/${path}/${key}/A00000000000000` +
          (isSecure ? "" : "?disabletls=yes"),
      ),
    },
    "Uptime Kuma": {
      text: "Add a notification of the type Gotify.",
      values: [
        ["Application token", key],
        ["Server URL", gotifyUrl],
      ],
    },
    ntfy: {
      text: "For any program that can notify ntfy.",
      values: [["Server", origin], ["Topic", channel], ...tokenAs("Access token")],
    },
    Gotify: {
      text: "For any program that can notify Gotify.",
      values: [
        ["Server", gotifyUrl],
        ["Application token", key],
      ],
    },
    Slack: {
      text: "For any program that can notify Slack or Mattermost.",
      values: [["Webhook URL", slackUrl]],
    },
    PagerDuty: {
      text: "For any program that can send events to PagerDuty.",
      values: [
        ["URL", `${origin}/v1/pagerduty/${path}`],
        ["Routing key", key],
      ],
      note: "Each event opens or resolves an alert, which pages whoever is on call.",
    },
    MQTT: {
      text: "For any device or program that can publish to an MQTT broker.",
      values: [
        ["Broker", `mqtt${s}://${hostname}:${port || (isSecure ? 443 : 80)}`],
        ["Topic", topic],
        ...mqttLogin,
      ],
      note: `If the hub is behind a reverse proxy, use ${webSocketUrl} instead.`,
    },
    Mail: {
      text: "For a device that can only send mail, such as a NAS.",
      values: [
        ["SMTP server", hostname],
        ["Recipient", `${channel}${token ? `+${token}` : ""}@${token ? hostname : "localhost"}`],
      ],
      note: "The hub receives mail only if it runs with --smtp, which also sets the port.",
    },
  };
  return new Map(Object.entries(senders));
}
