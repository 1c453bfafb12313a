export const LIMITS_CSS = `
.limits th:first-child { min-width: 7.75em; }
.limits .wide span { display: block; width: max-content; max-width: 10em; }
.limits div { display: flex; flex-wrap: wrap; align-items: baseline; gap: 6px 10px; }
.limits time { white-space: normal; }
.limits div + div { margin-top: 8px; }
.limits .of-queue { font-style: italic; font-weight: 400; }
.limit-form { display: grid; grid-template-columns: repeat(auto-fill, minmax(max(140px, 23%), 1fr)); align-items: end; gap: 10px 12px;
  padding: 12px; margin-bottom: 12px; background: var(--card); border: 1px solid var(--line); border-radius: 6px; }
.limit-form > button { justify-self: start; height: 32px; }
.limit-form p { grid-column: 1 / -1; margin: 0; max-width: none; }
.limit-form label > * { display: block; width: 100%; height: 32px; padding: 0 8px; font: 16px system-ui;
  color: var(--ink); background: var(--card); border: 1px solid var(--faint); border-radius: 5px; }`;
