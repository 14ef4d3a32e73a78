import '@fontsource-variable/inter/index.css';
import { StrictMode } from 'react';
import { createRoot } from 'react-dom/client';
import { App } from './App';
import { Errors } from './Status';
import './style.css';

createRoot(document.getElementById('root')!).render(
  <StrictMode>
    <App />
    <Errors />
  </StrictMode>,
);
