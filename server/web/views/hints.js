// Every hint in a form, grouped by form, so that they can be read and edited as a set.

/** @satisfies {Record<string, Record<string, string | ((value: string | number) => string)>>} */
export const HINTS = {
  login: {
    code: "Enter the code from your authenticator app, or a recovery code.",
    askAdmin: "Ask an admin to set a new one for you.",
    ownHub: "If you run this hub, enter this on its machine:",
  },
  signup: {
    codeFilledIn: "Filled in from the link that the server printed.",
    code: "Open or paste the link that the server printed. “hubbubd status” shows it again.",
    displayName: "How others see you, such as Zoë Müller. Optional.",
    name: "For logging in and mentions, such as zoe.",
    nameRule: "Use letters from A to Z, digits, dots, dashes or underscores, such as zoe.m.",
    password: "At least 8 characters.",
  },
  settings: {
    notifications: "While Hubbub is open",
    password: "At least 8 characters",
    enteredToken: "The token that you entered keeps working after you log out.",
    offlineLogout: "If you log out while offline, the hub cannot end this login.",
    commandLine:
      "Run this command, and paste a token. The token is shown only once, and keeps working after you log out here.",
  },
  secondFactor: {
    off: "Logging in then takes your password and a code from an authenticator app. Scripts and devices need a token instead of your password.",
    on: "It is on. If you turn it off, your password alone is enough to log in.",
    passwordUses: "They use your password. Give each of them a token instead.",
    scan: "Scan this with an authenticator app, or enter the key there. Then enter the code that the app shows.",
    recoveryCodes:
      "Save these recovery codes now. They are shown only once. If you lose your phone, each lets you log in once.",
    otherSessions: (sessions) =>
      `You have ${sessions}, from before codes were needed. If somebody else may know your password, end all but this one, and change it.`,
  },
  device: {
    off: "Get pages, urgent messages, mentions and direct messages, even while Hubbub is closed. You stay logged in on this device.",
    on: "This device gets pages, urgent messages, mentions and direct messages until you log out. For everything in a channel, choose “All messages” below its member list.",
    noAccount: "Log in with an account to get notifications on this device.",
    loginExpires: (when) =>
      `Your login expires ${when}. Notifications continue after that, but opening one asks you to log in.`,
  },
  deviceObstacle: {
    insecure: "Browsers allow notifications only over HTTPS. Open the hub at an https:// address.",
    homeScreen:
      "On an iPhone or iPad, tap Share, then Add to Home Screen, and open Hubbub from there. This needs iOS 16.4 or later.",
    unsupported: "This browser cannot get notifications. A private window never can.",
    denied:
      "The browser blocks notifications from this site. Allow them in the site's settings, beside the address bar.",
  },
  composer: {
    pattern: (pattern) => `${pattern} shows several channels. Open one of them to write.`,
    hub: "Only the hub writes here.",
    deletedAccount: "This account has been deleted.",
  },
  newChannel: {
    nameRule: "Use letters, digits, dashes or dots in the name, such as release-4 or ops.eu.",
    public: "Everybody on this hub can find and read it.",
    private: "Only its members and the admins can read it.",
    privateNeedsAccount: "Log in with an account to create one.",
    history: (period) => `Its messages are kept ${period}.`,
  },
  inbox: {
    contents: "What programs send to your channels appears here, and so do your mentions.",
    earlierChat: (channels) =>
      `“Mark all read” also marks the earlier chat messages in ${channels} as read.`,
  },
  channelSettings: {
    deletion:
      "Others who have joined keep it, empty, until they leave. A new message creates it again.",
    history: "The oldest messages are deleted when a limit is reached.",
    defaultHistory: (period) =>
      `For now, what people type stays, and other messages are kept ${period}. A period that you choose applies to all.`,
    privateMembers: "Only they and the admins can read this channel, with all earlier messages.",
    publicMembers: "This channel is public. People join and leave it themselves.",
  },
  script: {
    purpose: "Get a command that posts here, for a script or a program such as Grafana.",
    name: "Its messages appear under this name.",
    personalName: "This names its token. Its messages appear under your own name.",
    needsLogin: "Log in first, so that the script can get a token.",
    readOnly: (channel) => `You cannot post to ${channel}. Ask an admin to connect the script.`,
    phone: (host) =>
      `To add a phone, open ${host} on it, and tap “Notify this device” in the settings.`,
    token: (channel) =>
      `The token is shown only now. It is for ${channel} alone, cannot read it, and works until you delete it under`,
    noToken: "This hub has no accounts. Once it has, connect the script again to get a token.",
    localAddress: (host) => `The address ${host} works only on this machine.`,
  },
  sender: {
    curl: "Run this in a terminal, or add it to your script.",
    curlNote: 'Add -H "Title: Backup" for a title, or -H "Priority: high" if it is urgent.',
    cron: "Add one line with crontab -e, and replace YOUR_COMMAND with the job.",
    cronNote: "It reports when the job fails. To notice a job that does not run, add a monitor.",
    systemd: "Save the unit. Then add the two lines to a service, with systemctl edit NAME.",
    alertmanager: "Add this receiver to alertmanager.yml, and route alerts to it.",
    alertmanagerNote: "Each group becomes an alert, which pages whoever is on call.",
    apprise: "Run this, or enter its URL in a program that uses Apprise.",
    gitea: "In the repository's settings, add a webhook of the type Slack.",
    giteaNote: "If the hub has a private address, add it to ALLOWED_HOST_LIST in app.ini.",
    grafana: "Add a contact point of the type Webhook.",
    grafanaNote: "Each group becomes an alert, which pages whoever is on call.",
    homeAssistant:
      "Add this to configuration.yaml, and restart. Automations can then use notify.hubbub.",
    netdata: "Add this to health_alarm_notify.conf.",
    nodeRed: "Add an “mqtt out” node.",
    shoutrrr: "Use this as the notification URL, for example in Watchtower.",
    uptimeKuma: "Add a notification of the type PagerDuty. Choose “critical” and “auto resolve”.",
    uptimeKumaNote: "A monitor that is down opens an alert, which pages whoever is on call.",
    ntfy: "For any program that can notify ntfy.",
    gotify: "For any program that can notify Gotify.",
    slack: "For any program that can notify Slack or Mattermost.",
    discord: "For any program that can notify Discord.",
    pagerDuty: "For any program that can send events to PagerDuty.",
    pagerDutyNote: "Each event opens or resolves an alert, which pages whoever is on call.",
    mqtt: "For any device or program that can publish to an MQTT broker.",
    mqttNote: (url) =>
      `Behind a reverse proxy, use the hub's own MQTT port, such as 1883, or ${url}.`,
    mail: "For a device that can only send mail, such as a NAS.",
    mailNote: "The hub receives mail only if it runs with --smtp, which also sets the port.",
  },
  contactMethod: {
    order: "Tried in this order until somebody acknowledges. Muting a channel never stops pages.",
    privacy: "Only admins can see other people's addresses.",
    unavailable: (method) => `This hub is not set up for ${method}.`,
    askAdmin: "Ask an admin to set it up, or choose another method.",
    delay: "The delay is only for pages. It is skipped if no earlier method works.",
    hours: "At other times, only the highest priority gets through.",
    ntfy: "You get your pages, mentions, direct and urgent messages. For everything in a channel, choose “All messages” there.",
    ntfyIos: "An iPhone must be woken through ntfy.sh, which sees neither the text nor the topic.",
    ntfyLink:
      "Scan the code with each phone, or open the link there. It is shown only once, because whoever has it can read the notifications.",
    ntfyExists: "The ntfy app is already in the list. For a new link, delete it and add it again.",
    ntfyLocal: "A phone cannot reach this address. Set the hub's --base-url to one that it can.",
  },
  address: {
    mail: "Enter an address such as ann@example.org.",
    phone: "Start with the country code, such as +1 202 555 0187.",
    url: "Paste the whole URL, which starts with https://.",
    pushover: "Copy the 30 letters and digits from the settings of the Pushover app.",
    telegram: "Start a chat with the Telegram bot, and enter the chat's number, such as 123456789.",
    telegramBot: "Leave it empty to use the hub's own Telegram bot.",
  },
  alert: {
    notYours: "This alert is not yours. If you acknowledge it, whoever it is paging is told.",
    others: "If you acknowledge one of these, whoever it is paging is told.",
    note: "The buttons above also add the note that you have typed.",
  },
  report: {
    period: (days) => `${days}, in the channels that you can read.`,
  },
  monitor: {
    purpose: "Opens an alert when a job fails, a reading is wrong or a site is down.",
    job: "Your job calls a URL each time it ends.",
    device:
      "A sensor or a script sends readings to a channel. What people type in chat does not count.",
    group: "Each device that matches is watched from its first reading, and has its own alerts.",
    address: "The hub checks a website, a port, a host or a DNS record.",
    channel: "The monitor is named after this channel, and its alerts appear there.",
    topic: "Choose a channel, or type an MQTT topic such as home/freezer/temp.",
    pattern: "Choose a group, or type a pattern such as zigbee2mqtt/+.",
    schemes: "Or tcp://HOST:PORT, tls://HOST:PORT, ping://HOST or dns:NAME.",
    assumed: (address) => `The hub will check ${address}.`,
    ambiguous: "This address has no scheme. What should the hub look for there?",
    dns: "To ask a certain server, or for another type of record, enter dns://SERVER/NAME?type=MX.",
    webAddress: "That looks like a web address. To have it checked, choose “An address” above.",
    adminsOnly: "Only an admin can have the hub check an address.",
    failedCheck: "A failed check always opens an alert, and a certificate that expires soon warns.",
    warning: "A warning is an alert of normal priority.",
    needs: "While one of these fails, such as a router, only that one pages.",
    held: "It opens if this monitor still fails after that one has recovered.",
    publicName:
      "With a name, everybody sees its state and uptime on the status page, without a login.",
    note: "Shown below the name, such as when you expect it to be back.",
    headers: "One per line. Values are never shown again, and a name alone keeps its value.",
    delay: (time) => `A fault opens its alert once it has lasted ${time}.`,
    forget: "A forgotten device returns with its next reading. An excluded one does not.",
    pingUrl: "Keep it secret. Whoever has it can report for the job.",
    command: "Replace YOUR_COMMAND with the job. This reports its exit status and its output.",
    zone: (zone) => `The job's machine must use the time zone ${zone}.`,
    output: (count) => `The last ${count} lines. The alert shows them all.`,
  },
  limit: {
    number: "This comparison needs a number without a unit, such as -15 or 2.5.",
    count: "A length is a whole number: the entries of a list, or the characters of a text.",
    duration: "An age is a duration, such as 90s, 15m, 26h or 7d.",
    statuses: "Enter a status such as 200, or several, such as 2xx, 200-299 or 200,401.",
    value: "To tell whether a list is empty, compare its length with 0.",
  },
  editor: {
    nameRule: "Use up to 32 letters, digits, dots, dashes or underscores, such as ops.",
  },
  policy: {
    defaultChannels: "All alerts that no other policy covers.",
    matches: (list) => `Matches ${list}.`,
    hours: "At other times, the next most specific policy applies.",
    unused: "Other policies take all of its alerts.",
    steps: "If a step reaches nobody, the next one starts at once.",
    repeat: "Once a step has started, it keeps paging until somebody acknowledges.",
    reminder: "Whoever has acknowledged an alert gets a quiet daily reminder until it is resolved.",
  },
  rotation: {
    people: "They are on call in this order.",
    hours: "At other times, nobody is on call.",
    override: "Changes who is on call for this period only. The order of the rotation stays.",
    unused: "No escalation policy uses it.",
    offer: "The default policy can page it first, and start its other steps 15 minutes later.",
    calendar: "Subscribe to this URL in your calendar. Whoever has it can see the shifts.",
  },
  invitation: {
    purpose: "One link for the whole team. Whoever has it can sign up.",
    channels: "Leave it empty, and people start in the default channels.",
    localAddress:
      "This link works only on the hub's own machine. To invite others, start the hub with --domain or --base-url.",
  },
  person: {
    nameRule: "Use letters, digits, dots, dashes or underscores, such as zoe.m.",
    password: "At least 8 characters. People whom you invite choose their own.",
  },
  access: {
    programs: "A script or device gets an account without a password, and logs in with a token.",
    tokens: "Each login with a password or single sign-on is a session.",
    rules: "A rule can give a user access, or take it away from a member.",
  },
  route: {
    purpose: "A route forwards a channel to a webhook, an e-mail address or a chat service.",
    hours: "At other times, only the highest priority gets through.",
  },
  provider: {
    mail: "Lets everybody add their own address and be paged by e-mail.",
    mailServer: "Enter a name such as smtp.example.org, or smtp.example.org:2525 for another port.",
    mailSender: "Enter an address such as hub@example.org.",
    twilio: "Sent through Twilio. For calls, the hub must be reachable from the internet.",
    twilioAccount: "Copy the Account SID, which starts with AC, from Twilio's console.",
    twilioKey: "The SID of an API key starts with SK. Leave this empty to use the Auth Token.",
    twilioToken: "Copy the Auth Token, or the secret of the API key, from Twilio's console.",
    pushover: "Can wake a silenced phone.",
    pushoverToken: "Register an application at pushover.net, and copy its token.",
    telegram: "The hub's Telegram bot writes to whoever has started a chat with it.",
    telegramToken: "Copy the token from BotFather, such as 123456:ABC-DEF.",
  },
  checklist: {
    ownAddress: "To be paged by e-mail yourself, add your address under",
  },
};
