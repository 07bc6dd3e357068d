// The dashboard's section for invitations.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { InviteInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Field } from "./edit-form.js" */

import { el, linkButton, svg } from "../../lib/dom.js";
import { copyable } from "../delivery/controls.js";
import { openEditForm } from "./edit-form.js";
import { ACTION_COLUMN, formatExpiry, Section } from "./section.js";

/** The light margin that scanners need around a QR code, in modules (ISO/IEC 18004). */
const QUIET_ZONE = 4;

/** @type {Field[]} */
const FIELDS = [
  { name: "label", label: "For", placeholder: "Zoë from support" },
  { name: "channels", label: "Channels", placeholder: "general, ops" },
  { name: "expires", label: "Expires in", placeholder: "7d" },
];

/** @param {readonly string[]} rows In which `1` is a dark module. */
function renderQrCode(rows) {
  const size = rows.length + 2 * QUIET_ZONE;
  const runs = rows.flatMap((row, y) =>
    [...row.matchAll(/1+/g)].map(
      ({ index, 0: { length } }) =>
        `M${index + QUIET_ZONE} ${y + QUIET_ZONE}h${length}v1h-${length}z`,
    ),
  );
  return svg(
    "svg",
    { class: "qr-code", viewBox: `0 0 ${size} ${size}`, role: "img", "aria-label": "QR code" },
    svg("path", { d: runs.join("") }),
  );
}

/** @param {{ url: string, qrRows?: string[] }} invitation */
function renderLink({ url, qrRows }) {
  const isLoopback = /^https?:\/\/(localhost|127\.|\[::1\])/.test(url);
  const warning =
    "This address works only on the hub's own machine. For other people, start the hub with " +
    "--base-url, or open this page at the address that they use.";
  return el(
    "div",
    { class: "invitation" },
    qrRows && renderQrCode(qrRows),
    el(
      "div",
      {},
      el(
        "p",
        {},
        "Send this link to one person, or let them scan the code. It is shown only once.",
      ),
      copyable(url),
      isLoopback && el("p", { class: "warning" }, warning),
    ),
  );
}

/** @param {ViewContext} context */
export function invitationsSection({ actions: { dashboard } }) {
  const formContainer = el("div");
  const create = () =>
    openEditForm(formContainer, {
      fields: FIELDS,
      hint: "All fields are optional. Without channels, the person joins the default ones.",
      async submit(values) {
        const channels = values.channels?.trim().replace(/\s*,\s*/g, ",");
        return renderLink(await dashboard.createInvite({ ...values, channels }));
      },
    });

  /** @param {DeepReadonly<InviteInfo>} invite */
  const row = ({ id, label, channels, created_by, expires_at }) => ({
    key: id,
    cells: [label || id, channels.join(", "), formatExpiry(expires_at), created_by ?? "operator"],
    actions: [
      {
        label: "Delete",
        confirmation: "Delete this invitation?",
        run: () => dashboard.deleteInvite(id),
      },
    ],
  });

  const headings = ["For", "Channels", "Expires", "Created by"];
  return new Section({
    id: "invitations",
    title: "Invitations",
    newButton: linkButton("New", create),
    controls: [formContainer],
    columns: [...headings.map((heading) => ({ heading })), ACTION_COLUMN],
    emptyText: ({ invites }) =>
      invites && "No open invitations. An invitation is a link with which one person signs up.",
    rows: ({ invites }) => invites?.map(row) ?? [],
  });
}
