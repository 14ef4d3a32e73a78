import react from '@vitejs/plugin-react';
import { defineConfig } from 'vite';
import { VitePWA } from 'vite-plugin-pwa';

export default defineConfig({
  plugins: [
    react(),
    // A service worker keeps the files of the build, so that the page opens without a network.
    VitePWA({
      workbox: { globPatterns: ['**/*.{html,js,css,wasm,svg,woff2}'], clientsClaim: true },
      manifest: {
        name: 'Tracker',
        theme_color: '#5753d8',
        icons: [{ src: 'icon.svg', sizes: 'any' }],
      },
    }),
  ],
});
