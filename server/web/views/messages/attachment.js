// Renders attachments. Only images that were uploaded to this hub load without a click.

/** @import { Attachment } from "../../lib/sanitize.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { formatBytes } from "../../lib/format.js";
import { link } from "../../lib/markdown.js";
import { uploadPath } from "../../lib/sanitize.js";
import { createElement, h, icon, renderTree } from "../../lib/tree.js";
import { textButton } from "../controls.js";

/**
 * Large enough for a photo from a phone. Larger images are displayed as links, because a small file
 * can decode to gigabytes.
 */
const MAX_PIXELS = 52e6;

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
