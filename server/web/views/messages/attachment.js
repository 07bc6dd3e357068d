// Renders attachments. Only images that were uploaded to this hub load without a click.

/** @import { Attachment } from "../../lib/sanitize.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { el, icon, linkButton } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { link } from "../../lib/markdown.js";
import { uploadPath } from "../../lib/sanitize.js";

/**
 * Large enough for a photo from a phone. Larger images are displayed as links, because a small file
 * can decode to gigabytes.
 */
const MAX_PIXELS = 52e6;

/**
 * Renders a binary payload that is an image. Its description stays if it cannot be displayed.
 * @param {string} dataUrl
 * @param {string} description
 * @param {(update: () => void) => void} preserveScroll Runs an update that changes the height.
 */
export function renderPayloadImage(dataUrl, description, preserveScroll) {
  const container = el("div", {}, description);
  const image = el("img", { class: "image", alt: description, src: dataUrl });
  image.onload = () => {
    if (image.naturalWidth * image.naturalHeight > MAX_PIXELS) return;
    preserveScroll(() => container.replaceChildren(image));
  };
  return container;
}

/**
 * @param {DeepReadonly<Attachment>} attachment
 * @param {(update: () => void) => void} preserveScroll Runs an update that changes the height.
 */
export function renderAttachment({ url, name, size, isImage }, preserveScroll) {
  if (!isImage) {
    const sizeLabel = size !== null && el("small", {}, formatBytes(size));
    return el("p", { class: "attachment" }, icon("paperclip"), link(url, {}, name), sizeLabel);
  }

  const container = el("div", { class: "attachment" }, link(url, {}, name));
  /**
   * Replaces the link once the image's size is known, so that the layout shifts only once.
   * @param {Readonly<URL>} source
   * @param {() => void} onError
   */
  const loadImage = (source, onError) => {
    const image = el("img", { class: "image", alt: name, src: source.href });
    image.onerror = onError;
    image.onload = () => {
      if (image.naturalWidth * image.naturalHeight > MAX_PIXELS) return;
      preserveScroll(() => container.replaceChildren(el(...link(source, {}, image))));
    };
  };
  const offerExternalImage = () => {
    if (url.origin === location.origin) return;
    const button = linkButton(`Load image from ${url.host}`, () => {
      loadImage(url, () => button.replaceWith(el("small", {}, "Failed to load")));
    });
    container.append(" ", button);
  };

  // The URL may refer to this hub by another host name, so first try its path on the page's own
  // origin.
  const path = uploadPath(url);
  if (path) loadImage(new URL(path, location.origin), offerExternalImage);
  else offerExternalImage();
  return container;
}
