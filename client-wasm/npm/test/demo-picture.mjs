// Makes the picture that opens the README. After `cargo build` and `scripts/browser-client`, with
// the font Inter installed:
//
//     node client-wasm/npm/test/demo-picture.mjs

import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { Cluster, browser } from './cluster.mjs';
import { openDemo } from './demo.mjs';

const cluster = await Cluster.start();
const context = await browser(undefined, ['--disable-lcd-text', '--font-render-hinting=none']);
try {
  const { page, ada, bob, press } = await openDemo(context, cluster.demo);
  await ada.button('Add examples').click();
  await bob.has('Tomatoes', 6);
  await ada.synced();
  await ada.setNetwork(false);
  await press('Stop', 'n3');
  await ada.rename('Milk', 'Oat milk');
  await ada.click('Lemons', 'One more');
  await bob.click('Milk', 'Bought');
  for (let count = 0; count < 2; count++) await bob.click('Lemons', 'One more');
  await bob.synced();
  await page.click('h1');

  await page.setViewportSize({ width: 1728, height: 600 });
  await page.addStyleTag({
    content: 'html { zoom: 1.5 } body > header, footer { display: none } main { margin: 0 }',
  });
  await page.screenshot({
    path: join(import.meta.dirname, '../../../docs/images/demo.png'),
    fullPage: true,
  });
} finally {
  await context.close();
  rmSync(context.directory, { recursive: true, force: true });
  await cluster.stop();
}
