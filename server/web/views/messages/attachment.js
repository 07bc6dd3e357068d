// Renders attachments and icons. Only images that were uploaded to this hub load without a click.

/** @import { Attachment } from "../../lib/sanitize.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { $$ } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { link } from "../../lib/markdown.js";
import { uploadPath } from "../../lib/sanitize.js";
import { createElement, h, icon, renderTree } from "../../lib/tree.js";
import { iconButton, textButton } from "../controls.js";

/**
 * Large enough for a photo from a phone. Larger images are displayed as links, because a small file
 * can decode to gigabytes.
 */
const MAX_PIXELS = 52e6;

/** @type {Set<string>} The URLs of the icons on other hosts that the user has chosen to load. */
const allowedIcons = new Set();

/**
 * Loads an image outside the document, and passes it to `onLoad` unless it is too large.
 * @param {string} src
 * @param {string} alt
 * @param {(image: HTMLElement) => void} onLoad
 * @param {() => void} [onerror]
 */
function loadImage(src, alt, onLoad, onerror) {
  const image = createElement(h("img", { class: "image", alt, src, onerror }));
  image.onload = () => {
    if (image.naturalWidth * image.naturalHeight <= MAX_PIXELS) onLoad(image);
  };
}

/**
 * Renders a sender's icon. One click on an icon from another host loads it for all messages that have
 * it, until the page is reloaded.
 * @param {Readonly<URL>} url
 */
export function renderIcon(url) {
  const container = createElement(h("span", { class: "sender-icon" }));
  /**
   * @param {string} src
   * @param {() => void} onError
   */
  const show = (src, onError) =>
    loadImage(src, "", (image) => renderTree(container, [image]), onError);

  function load() {
    if (!allowedIcons.has(url.href)) {
      allowedIcons.add(url.href);
      for (const other of $$(".sender-icon button")) {
        if (other.dataset.url === url.href) other.click();
      }
    }
    show(url.href, () => renderTree(container, []));
  }

  function offerExternalIcon() {
    if (url.origin === location.origin) return;
    const props = { "data-url": url.href };
    if (allowedIcons.has(url.href)) load();
    else renderTree(container, [iconButton("image", `Load icon from ${url.host}`, load, props)]);
  }

  const path = uploadPath(url);
  if (path) show(path, offerExternalIcon);
  else offerExternalIcon();
  return container;
}

/**
 * Renders a binary payload that is an image. Its description stays if it cannot be displayed.
 * @param {string} dataUrl
 * @param {string} description
 * @param {(update: () => void) => void} preserveScroll Runs an update that changes the height.
 */
export function renderPayloadImage(dataUrl, description, preserveScroll) {
  const container = createElement(h("div", {}, description));
  loadImage(dataUrl, description, (image) => preserveScroll(() => renderTree(container, [image])));
  return container;
}

/**
 * @param {DeepReadonly<Attachment>} attachment
 * @param {(update: () => void) => void} preserveScroll Runs an update that changes the height.
 */
export function renderAttachment({ url, name, size, isImage }, preserveScroll) {
  if (!isImage) {
    const sizeLabel = size !== null && h("small", {}, formatBytes(size));
    return h("p", { class: "attachment" }, icon("paperclip"), link(url, {}, name), sizeLabel);
  }

  const nameLink = link(url, {}, name);
  const container = createElement(h("div", { class: "attachment" }, nameLink));
  /**
   * Replaces the link once the image's size is known, so that the layout shifts only once.
   * @param {Readonly<URL>} source
   * @param {() => void} onError
   */
  function showImage(source, onError) {
    /** @param {HTMLElement} image */
    const onLoad = (image) =>
      preserveScroll(() => renderTree(container, [link(source, {}, image)]));
    loadImage(source.href, name, onLoad, onError);
  }

  function showFailure() {
    renderTree(container, [nameLink, " ", h("small", {}, "Failed to load")]);
  }

  function offerExternalImage() {
    if (url.origin === location.origin) return;
    const button = textButton(`Load image from ${url.host}`, () => showImage(url, showFailure));
    renderTree(container, [nameLink, " ", button]);
  }

  // The URL may refer to this hub by another host name, so first try its path on the page's own
  // origin.
  const path = uploadPath(url);
  if (path) showImage(new URL(path, location.origin), offerExternalImage);
  else offerExternalImage();
  return container;
}
