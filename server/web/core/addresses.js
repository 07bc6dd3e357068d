// The addresses that probes check, as people type them. Performs no I/O.

/** In `dns:53`, `dns` is a host. */
const SCHEME = /^[a-z][a-z\d+.-]*:\/\/|^(https?|tcp|tls|ping|dns):(?!\d+(\/|$))/i;
/** A domain that is reserved for private networks, or common in them. */
const PRIVATE_DOMAIN = /\.(local|localhost|localdomain|lan|home|internal|arpa|box)\.?$/i;
/** The fields of a probe's reading, by the scheme of its address. */
const FIELDS = new Map([
  ["https", ["ms", "status", "cert_days", "body"]],
  ["http", ["ms", "status", "body"]],
  ["tls", ["ms", "cert_days"]],
  ["dns", ["answers", "ms"]],
]);

/**
 * Whether a name is more likely a web address, with or without its scheme, than a channel or a topic.
 * @param {string} text
 */
export const isWebAddress = (text) =>
  /^www\.|^[^/]*[.:][^/]*\/|^[^/]+(\.com|\.org|:\d+)$/i.test(text);

/**
 * Returns the addresses that a text can mean. Without a scheme, only a public name without a port is
 * sure to mean HTTPS.
 * @param {string} text
 * @returns {string[]} Empty only for an empty text.
 */
export function meaningsOf(text) {
  if (!text) return [];
  if (SCHEME.test(text)) return [text];
  const isBareIpv6 = URL.canParse(`http://[${text}]`);
  const rest = isBareIpv6 ? `[${text}]` : text;
  const [, host = "", port, path] = /^(.*?)(:\d+)?([/?#].*)?$/.exec(rest) ?? [];
  const isPublic = /\.\p{L}[^.:]*\.?$/u.test(host) && !PRIVATE_DOMAIN.test(host);
  if (isPublic && !port) return [`https://${rest}`];
  const schemes = ["http", "https"];
  if (!path) schemes.push(port ? "tcp" : "ping");
  return schemes.map((scheme) => `${scheme}://${rest}`);
}

/**
 * Returns the scheme of an address. That of an empty one is the most common.
 * @param {string} address
 */
export const schemeOf = (address) => address.split(":", 1)[0]?.toLowerCase() || "https";

/**
 * Returns the fields that conditions on an address can name, the most useful first.
 * @param {string} address
 */
export const fieldsOfAddress = (address) => FIELDS.get(schemeOf(address)) ?? ["ms"];

/**
 * Suggests a channel for the probe of an address: `web.shop-example-org`.
 * @param {string} address
 */
export function channelForAddress(address) {
  const url = URL.parse(address);
  if (!url) return "";
  // If a DNS address has a path, its host is the server to ask.
  const isDns = url.protocol === "dns:";
  const name = url.pathname.length > 1 ? url.pathname : url.hostname;
  const subject = isDns ? `${name} ${url.searchParams.get("type") ?? ""}` : url.hostname;
  const words = subject.replace(/^\/?www\./, "").match(/\w+/g);
  if (!words) return "";
  const group = url.protocol.startsWith("http") ? "web" : "hosts";
  return `${isDns ? "dns" : group}.${words.join("-").toLowerCase()}`;
}
