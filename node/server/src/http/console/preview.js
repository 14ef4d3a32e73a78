// Shows stored bytes without running anything in them. A client chooses both the bytes and their
// type, and a script among them would act with the token of the person who looks at it.
//
// So the bytes never get an address under which the browser would open them. An image is decoded
// into pixels, which are drawn on a canvas. HTML and SVG are shown as their text. Everything else,
// including PDF, is only offered as a download.

import { make, remark } from './dom.js';

const IMAGE_TYPE = /^image\/(png|jpeg|gif|webp|avif|bmp)\s*(;|$)/i;
const TEXT_TYPE = /^text\/|[/+](json|xml|javascript|yaml|toml)\s*(;|$)/i;
// Longest side of a canvas in pixels. A photo at its full size would take a hundred megabytes.
const SIDE_MAX = 1600;

export const isImage = (type) => IMAGE_TYPE.test(type);
export const isText = (type) => TEXT_TYPE.test(type);

// Returns an element in which the image appears once it is decoded. `parts` are its bytes.
export function imagePreview(parts) {
  const place = make('div');
  drawn(parts).then(
    (canvas) => place.append(canvas),
    () => place.append(remark('There is no preview, because the content is not a valid image.')),
  );
  return place;
}

async function drawn(parts) {
  const image = await createImageBitmap(new Blob(parts));
  const scale = Math.min(1, SIDE_MAX / Math.max(image.width, image.height));
  const canvas = make('canvas', {
    class: 'preview',
    role: 'img',
    'aria-label': `Preview, ${image.width} × ${image.height} pixels`,
    width: Math.ceil(scale * image.width),
    height: Math.ceil(scale * image.height),
  });
  canvas.getContext('2d').drawImage(image, 0, 0, canvas.width, canvas.height);
  image.close();
  return canvas;
}

// Saves `parts` as a file. With this type, no browser opens it instead.
export function download(parts, name) {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  make('a', { href, download: name }).click();
  URL.revokeObjectURL(href);
}
