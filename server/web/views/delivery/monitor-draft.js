// What the form of a monitor holds, and the command that it amounts to.

/** @import { Monitor } from "../../core/monitors.js" */
/** @import { MonitorArgs } from "../../core/protocol.js" */

import { channelForAddress, meaningsOf, schemeOf } from "../../core/addresses.js";
import { needsOf } from "../../core/monitors.js";
import { kindOf } from "../../core/names.js";
import { localZone, parseSimpleCron, simpleCron } from "../../core/schedules.js";
import { conditionDrafts, conditionText } from "./conditions.js";

/** @typedef {"job" | "device" | "group" | "address"} Subject */
/** @typedef {ReturnType<typeof draftOf>} MonitorDraft Its durations are in seconds. */

/**
 * @param {Monitor} monitor
 * @returns {Subject}
 */
export function subjectOf({ channel, kind, probe }) {
  if (probe) return "address";
  if (kindOf(channel) === "pattern") return "group";
  return kind === "ping" ? "job" : "device";
}

/**
 * Returns the part of the draft that says when something is expected, and how long it may fail.
 * @param {Subject} subject
 * @param {Monitor} [saved]
 */
function timingOf(subject, saved) {
  const own = saved?.inherits_schedule ? undefined : saved;
  const cron = own?.cron ?? "0 3 * * *";
  const simple = parseSimpleCron(cron);
  let mode = simple?.day ? "weekly" : "daily";
  if (own?.every_s) mode = "every";
  else if (!simple) mode = "cron";
  else if (subject !== "job" && !own?.cron) mode = "never";
  const isProbe = subject === "address";
  return {
    mode,
    every: String(own?.every_s ?? (isProbe ? 60 : 3600)),
    time: simple?.time ?? "03:00",
    day: simple?.day ?? "1",
    cron,
    tz: own?.tz ?? localZone(),
    grace: String(own && mode !== "never" ? own.grace_s : 3600),
    delay: String(saved?.for_s ?? (isProbe && !saved ? 120 : 0)),
  };
}

/**
 * Returns the draft of a saved monitor, or else one with the defaults of a subject.
 * @param {Subject} subject
 * @param {Monitor} [saved]
 */
export function draftOf(subject, saved) {
  // A timeout is at most a minute, so it has only one unit.
  const timeout = saved?.spec?.timeout ?? "10s";
  return {
    subject,
    channel: saved?.channel ?? "",
    address: saved?.probe?.address ?? "",
    headers: saved?.probe?.headers?.join("\n") ?? "",
    isInsecure: saved?.probe?.insecure ?? false,
    timeout: String(Number.parseInt(timeout, 10) * (timeout.endsWith("m") ? 60 : 1)),
    priority: String(saved?.priority ?? 4),
    conditions: conditionDrafts(saved),
    exclude: saved?.exclude?.slice(),
    needs: needsOf(saved),
    publicName: saved?.spec?.public ?? "",
    note: saved?.spec?.note ?? "",
    ...timingOf(subject, saved),
  };
}

/**
 * Returns the address to check, which is empty while the typed one has several meanings.
 * @param {MonitorDraft} draft
 */
export function addressOf({ address }) {
  const [meaning = "", ...others] = meaningsOf(address.trim());
  return others.length ? "" : meaning;
}

/**
 * Returns the channel, pattern or MQTT topic, as the hub gets it.
 * @param {MonitorDraft} draft
 */
export const nameOf = (draft) =>
  draft.channel.trim() || (draft.subject === "address" ? channelForAddress(addressOf(draft)) : "");

/**
 * Returns which of the advanced options apply to a draft's address. The others are neither shown nor sent.
 * @param {MonitorDraft} draft
 */
export function optionsOf(draft) {
  const scheme = schemeOf(addressOf(draft));
  const hasHeaders = scheme === "http" || scheme === "https";
  // Plain HTTP may redirect to HTTPS.
  return { hasHeaders, hasCertificate: hasHeaders || scheme === "tls" };
}

/**
 * @param {MonitorDraft} draft
 * @returns {MonitorArgs}
 */
export function argumentsOf(draft) {
  const { subject, mode, every, time, day, cron, tz, grace, delay, priority } = draft;
  /** @param {string} level */
  const conditions = (level) =>
    draft.conditions
      .filter(
        (condition) => condition.level === level && (condition.saved || condition.limit.trim()),
      )
      .map(conditionText);
  const publicName = draft.publicName.trim();
  const common = {
    channel: nameOf(draft),
    priority,
    for: `${delay}s`,
    expect: conditions("expect"),
    warn: conditions("warn"),
    // Without its "#", a channel that has a slash would be taken for an MQTT topic.
    needs: draft.needs.map((channel) => `#${channel}`),
    public: publicName || undefined,
    note: (publicName && draft.note.trim()) || undefined,
  };
  if (subject === "address") {
    const { hasHeaders, hasCertificate } = optionsOf(draft);
    return {
      ...common,
      every: `${every}s`,
      timeout: `${draft.timeout}s`,
      probe: addressOf(draft),
      header: hasHeaders ? draft.headers.split("\n").flatMap((text) => text.trim() || []) : [],
      insecure: hasCertificate && draft.isInsecure,
    };
  }
  const expression = mode === "cron" ? cron : simpleCron(time, mode === "weekly" ? day : "*");
  const schedule = mode === "every" ? { every: `${every}s` } : { cron: expression, tz };
  return {
    ...common,
    kind: subject === "job" ? "ping" : "activity",
    ...(mode !== "never" && { ...schedule, grace: `${grace}s` }),
    exclude: draft.exclude,
  };
}
