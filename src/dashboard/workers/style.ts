export const WORKERS_CSS = `
.workers th:first-child { width: 40%; font-weight: 400; }
.workers summary { width: fit-content; padding: 3px 0; color: var(--link); font-size: 12px; }
.workers li { padding-bottom: 4px; }`;
