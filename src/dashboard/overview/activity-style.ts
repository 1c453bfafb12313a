/** The styles of the table of job names. On phones, each change is below its figure. */
export const ACTIVITY_CSS = `
.large + .activity { margin-top: 16px; }
.activity thead a { display: inline-block; min-width: 24px; margin: -4px 0; padding: 4px 0; }
.activity [aria-sort] a { color: var(--ink); font-weight: 600; }
.activity [aria-sort] a::after { content: " \\2193"; }
.activity [aria-sort=ascending] a::after { content: " \\2191"; }
.activity tbody a { display: inline-block; }
.activity td small { display: block; }
@media (max-width: 860px) {
  .activity tr { display: grid; grid: auto auto auto / repeat(4, 1fr); grid-auto-flow: column; gap: 2px 4px; padding: 8px; }
  .activity tr > :is(th, td):nth-child(n) { padding: 0; font-size: 13px; white-space: normal; }
  .activity tr > :first-child { grid-area: 1 / 1 / 2 / -1; }
}`;
