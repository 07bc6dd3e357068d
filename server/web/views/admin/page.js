// The admin area: its tabs, each of which is a list of sections.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { Page } from "../delivery/pane.js" */

import { adminTabOf, adminUrl } from "../../core/names.js";
import { h } from "../../lib/tree.js";
import { line } from "../controls.js";
import { invitationSection } from "./invitation.js";
import { peopleSection } from "./people.js";
import { providersSection } from "./providers.js";
import { routesSection } from "./routes.js";
import { bansSection, rulesSection } from "./rules.js";
import { serversSection } from "./servers.js";
import { tokensSection } from "./tokens.js";

/**
 * Creates a section's state when its tab opens, and returns the function that renders it.
 * @typedef {(context: ViewContext, redraw: () => void) => () => Child} Section
 */
/**
 * @typedef {object} Tab
 * @property {string} id The value of `admin` in the URL.
 * @property {string} title
 * @property {string} hint What the switcher says about the tab.
 * @property {Section[]} sections
 * @property {boolean} [isForEverybody] Whether it has something to show to others than admins.
 */

/** @type {Tab[]} */
const TABS = [
  {
    id: "people",
    title: "People",
    hint: "invitations, roles, passwords",
    sections: [invitationSection, peopleSection],
  },
  {
    id: "tokens",
    title: "Tokens and access",
    hint: "programs, devices, rules",
    sections: [tokensSection, rulesSection, bansSection],
    isForEverybody: true,
  },
  {
    id: "routes",
    title: "Routes",
    hint: "forward to other services",
    sections: [routesSection],
  },
  {
    id: "providers",
    title: "Mail and phone",
    hint: "SMTP, SMS, calls, Pushover, Telegram",
    sections: [providersSection],
  },
  {
    id: "servers",
    title: "Servers",
    hint: "load, clients, traffic",
    sections: [serversSection],
    isForEverybody: true,
  },
];

/**
 * Returns the tabs that the user may open.
 * @param {ReadonlyState} state
 */
export const adminTabs = ({ isAdmin }) => TABS.filter((tab) => isAdmin || tab.isForEverybody);

/** @type {Page} */
export function adminPage(context, redraw) {
  const { state } = context;
  const current = TABS.find(({ id }) => id === adminTabOf(state.query));
  const sections = current?.sections.map((create) => create(context, redraw)) ?? [];

  return () => {
    const tabs = adminTabs(state);
    const links = tabs.map((tab) =>
      h("a", { href: adminUrl(tab.id), "aria-current": tab === current && "page" }, tab.title),
    );
    /** @type {Child[]} */
    let content;
    if (!current) content = [line(null, "There is no such page.")];
    else if (!state.serverAddresses) content = [line(null, "Loading…")];
    else if (tabs.includes(current)) content = sections.map((render) => render());
    else content = [line(null, "Only admins can see this page.")];
    return { tabs: links, content: [h("div", { class: "sheet" }, ...content)] };
  };
}
